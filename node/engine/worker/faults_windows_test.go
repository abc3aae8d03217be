package worker

import "golang.org/x/sys/windows"

func freeze() {
	windows.NewLazySystemDLL("ntdll.dll").NewProc("NtSuspendProcess").Call(uintptr(windows.CurrentProcess()))
}

func abort() { windows.NewLazySystemDLL("msvcrt.dll").NewProc("abort").Call() }
