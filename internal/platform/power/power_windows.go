package power

import (
	"context"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// SuspendCommand is empty: no command of Windows suspends both with and without Modern Standby.
const SuspendCommand = ""

var getLastInputInfo = windows.NewLazySystemDLL("user32.dll").NewProc("GetLastInputInfo")

// inUse sees the input of its own session only. Any other connected session counts as use.
func inUse(context.Context) string {
	var own, count uint32
	var sessions *windows.WTS_SESSION_INFO
	if windows.ProcessIdToSessionId(windows.GetCurrentProcessId(), &own) != nil || windows.WTSEnumerateSessions(0, 0, 1, &sessions, &count) != nil {
		return "the sessions of users cannot be listed"
	}
	defer windows.WTSFreeMemory(uintptr(unsafe.Pointer(sessions)))
	for _, s := range unsafe.Slice(sessions, count) {
		if s.State == windows.WTSActive && s.SessionID != own && !locked(s.SessionID) {
			return "somebody is signed in"
		}
	}
	last := struct{ size, tick uint32 }{size: 8}
	if ok, _, _ := getLastInputInfo.Call(uintptr(unsafe.Pointer(&last))); ok != 0 && own != 0 && !locked(own) { // services run in session 0
		if idle := uint32(windows.DurationSinceBoot().Milliseconds()) - last.tick; time.Duration(idle)*time.Millisecond < InputIdle {
			return "somebody is using the machine"
		}
	}
	return ""
}

var querySession = windows.NewLazySystemDLL("wtsapi32.dll").NewProc("WTSQuerySessionInformationW")

// locked reports whether a session shows its lock screen.
func locked(session uint32) bool {
	const sessionInfoEx, stateLock = 25, 0
	var size uint32
	var info *struct { // the start of WTSINFOEXW
		level, _, id, state uint32
		flags               int32
	}
	ok, _, _ := querySession.Call(0, uintptr(session), sessionInfoEx, uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)))
	if ok == 0 {
		return false
	}
	defer windows.WTSFreeMemory(uintptr(unsafe.Pointer(info)))
	return uintptr(size) >= unsafe.Sizeof(*info) && info.level == 1 && info.flags == stateLock
}

var setExecutionState = windows.NewLazySystemDLL("kernel32.dll").NewProc("SetThreadExecutionState")

func keepAwake(ctx context.Context) {
	const continuous, systemRequired = 0x80000000, 1
	runtime.LockOSThread() // the state belongs to the thread
	defer runtime.UnlockOSThread()
	_, _, _ = setExecutionState.Call(continuous | systemRequired)
	<-ctx.Done()
	_, _, _ = setExecutionState.Call(continuous)
}

var getPowerStatus = windows.NewLazySystemDLL("kernel32.dll").NewProc("GetSystemPowerStatus")

func hasBattery() bool {
	const noBattery = 128 // also set in 255, which means unknown
	var status struct {   // SYSTEM_POWER_STATUS
		_, batteryFlag, _, _ uint8
		_, _                 uint32
	}
	ok, _, _ := getPowerStatus.Call(uintptr(unsafe.Pointer(&status)))
	return ok != 0 && status.batteryFlag&noBattery == 0
}
