package platform

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
	"golang.org/x/sys/windows/registry"
)

// SocketBufferRemedy says how sockets get the buffers that QUIC asks for.
const SocketBufferRemedy = "check for a VPN or security program that limits sockets; Windows itself does not"

// LockHolder is 0 on this system.
func LockHolder(*os.File) int { return 0 }

func dontFragment(fd uintptr) (err4, err6 error) {
	const option = 14 // IP_DONTFRAGMENT and IPV6_DONTFRAG
	return windows.SetsockoptInt(windows.Handle(fd), windows.IPPROTO_IP, option, 1), windows.SetsockoptInt(windows.Handle(fd), windows.IPPROTO_IPV6, option, 1)
}

var getProcessMemoryInfo = windows.NewLazySystemDLL("kernel32.dll").NewProc("K32GetProcessMemoryInfo")

func peakMemory() int64 {
	var counters [9]uint64 // PROCESS_MEMORY_COUNTERS, whose second word is PeakWorkingSetSize
	_, _, _ = getProcessMemoryInfo.Call(uintptr(windows.CurrentProcess()), uintptr(unsafe.Pointer(&counters)), unsafe.Sizeof(counters))
	return int64(counters[1])
}

func kernelVersion() string {
	v := windows.RtlGetVersion()
	return fmt.Sprintf("%d.%d.%d", v.MajorVersion, v.MinorVersion, v.BuildNumber)
}

func processorName() string {
	key, err := registry.OpenKey(registry.LOCAL_MACHINE, `HARDWARE\DESCRIPTION\System\CentralProcessor\0`, registry.QUERY_VALUE)
	if err != nil {
		return ""
	}
	defer key.Close()
	name, _, _ := key.GetStringValue("ProcessorNameString")
	return name
}

// AllowedPorts describes the ports that do not fail with ErrPortForbidden.
const AllowedPorts = "a port outside the ranges of `netsh interface ipv4 show excludedportrange tcp`"

// PrivateCommand is the command with which a user does what MakePrivate does.
func PrivateCommand(file string) string {
	return fmt.Sprintf(`icacls "%[1]s" /reset; icacls "%[1]s" /inheritance:r /grant:r "${env:USERNAME}:F" "*S-1-5-32-544:F" (in PowerShell)`, file)
}
