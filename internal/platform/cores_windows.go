package platform

import (
	"encoding/binary"
	"unsafe"

	"golang.org/x/sys/windows"
)

var (
	getProcessorInformation = windows.NewLazySystemDLL("kernel32.dll").NewProc("GetLogicalProcessorInformationEx")
	setProcessInformation   = windows.NewLazySystemDLL("kernel32.dll").NewProc("SetProcessInformation")
)

// PerformanceCores counts the physical cores of the fastest kind; 0 if that is unknown.
func PerformanceCores() int {
	const relationProcessorCore = 0
	records := make([]byte, 64<<10) // 48 bytes for each core
	size := uint32(len(records))
	if ok, _, _ := getProcessorInformation.Call(relationProcessorCore, uintptr(unsafe.Pointer(&records[0])), uintptr(unsafe.Pointer(&size))); ok == 0 {
		return 0
	}
	return fastestCores(records[:size])
}

// fastestCores counts the records of SYSTEM_LOGICAL_PROCESSOR_INFORMATION_EX with the highest efficiency class.
func fastestCores(records []byte) int {
	const sizeOffset, classOffset = 4, 9
	cores, fastest := map[byte]int{}, byte(0)
	for len(records) > classOffset {
		cores[records[classOffset]]++
		fastest = max(fastest, records[classOffset])
		size := max(int(binary.LittleEndian.Uint32(records[sizeOffset:])), classOffset+1)
		records = records[min(size, len(records)):]
	}
	return cores[fastest]
}

// ComputeAtFullSpeed keeps Windows from moving this process to efficiency cores while it has no
// window in the foreground.
func ComputeAtFullSpeed() {
	const processPowerThrottling, executionSpeed = 4, 1
	state := struct{ version, control, enabled uint32 }{version: 1, control: executionSpeed}
	_, _, _ = setProcessInformation.Call(uintptr(windows.CurrentProcess()), processPowerThrottling, uintptr(unsafe.Pointer(&state)), unsafe.Sizeof(state)) // older systems do not throttle
}
