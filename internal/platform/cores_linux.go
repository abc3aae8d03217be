package platform

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
)

// PerformanceCores counts the physical cores of the fastest kind that this process may use;
// 0 if that is unknown.
func PerformanceCores() int { return physicalCores(os.DirFS("/")) }

// physicalCores counts the cores behind the CPUs on which the process may run; 0
// if the kernel does not tell.
func physicalCores(root fs.FS) int {
	cores := map[string]bool{}
	for _, cpu := range withoutEfficiencyCores(root, allowedCPUs(root)) {
		dir := fmt.Sprintf("sys/devices/system/cpu/cpu%d/topology/", cpu)
		core, err1 := fs.ReadFile(root, dir+"core_id")
		socket, err2 := fs.ReadFile(root, dir+"physical_package_id")
		if err1 != nil || err2 != nil {
			return 0
		}
		cores[strings.TrimSpace(string(socket))+"/"+strings.TrimSpace(string(core))] = true
	}
	return len(cores)
}

// withoutEfficiencyCores keeps the performance cores of a hybrid Intel CPU, if cpus has any.
func withoutEfficiencyCores(root fs.FS, cpus []int) []int {
	list, _ := fs.ReadFile(root, "sys/devices/cpu_core/cpus") // absent on other CPUs
	fast := slices.DeleteFunc(parseCPUList(strings.TrimSpace(string(list))), func(cpu int) bool { return !slices.Contains(cpus, cpu) })
	if len(fast) == 0 {
		return cpus
	}
	return fast
}

func allowedCPUs(root fs.FS) []int {
	status, err := fs.ReadFile(root, "proc/self/status")
	if err != nil {
		return nil
	}
	for line := range strings.Lines(string(status)) {
		if list, ok := strings.CutPrefix(line, "Cpus_allowed_list:"); ok {
			return parseCPUList(strings.TrimSpace(list))
		}
	}
	return nil
}

// cpusMax is more than any kernel is built for.
const cpusMax = 1 << 14

// parseCPUList reads lists like 0-3,8,10-11; nil if list is none.
func parseCPUList(list string) []int {
	var cpus []int
	for part := range strings.SplitSeq(list, ",") {
		first, last, isRange := strings.Cut(part, "-")
		if !isRange {
			last = first
		}
		lo, err1 := strconv.Atoi(first)
		hi, err2 := strconv.Atoi(last)
		if err1 != nil || err2 != nil || lo < 0 || hi < lo || hi >= cpusMax {
			return nil
		}
		for cpu := lo; cpu <= hi; cpu++ {
			cpus = append(cpus, cpu)
		}
	}
	return cpus
}
