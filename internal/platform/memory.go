package platform

import (
	"errors"
	"os"
	"runtime"
	"strconv"
	"strings"

	"github.com/shirou/gopsutil/v4/mem"
	"github.com/shirou/gopsutil/v4/process"
)

// AvailableMemory is the RAM that programs can take without swapping. macOS has no such figure:
// it compresses other programs' memory on demand, and its free and inactive pages are far fewer.
func AvailableMemory() (int64, error) {
	if runtime.GOOS == "darwin" {
		return 0, errors.ErrUnsupported
	}
	m, err := mem.VirtualMemory()
	if err != nil {
		return 0, err
	}
	return min(int64(m.Available)+reclaimableARC(), int64(m.Total)), nil
}

// TotalMemory is the machine's RAM, or 0 if it is not known.
func TotalMemory() int64 {
	m, err := mem.VirtualMemory()
	if err != nil {
		return 0
	}
	return int64(m.Total)
}

// reclaimableARC is the cache that ZFS frees on demand. Linux does not count it as available.
func reclaimableARC() int64 {
	if runtime.GOOS != "linux" {
		return 0
	}
	stats, _ := os.ReadFile("/proc/spl/kstat/zfs/arcstats") // absent without ZFS
	return arcAboveMinimum(string(stats))
}

// arcAboveMinimum reads lines of a name, a type and a value.
func arcAboveMinimum(stats string) int64 {
	values := map[string]int64{}
	for line := range strings.Lines(stats) {
		if fields := strings.Fields(line); len(fields) == 3 {
			if n, err := strconv.ParseUint(fields[2], 10, 62); err == nil {
				values[fields[0]] = int64(n)
			}
		}
	}
	minimum, known := values["c_min"]
	if !known {
		return 0
	}
	return max(values["size"]-minimum, 0)
}

// ProcessMemory returns the resident bytes of a process, and how many of them AvailableMemory
// counts as taken: on Linux those that no file backs, elsewhere all. Both are 0 if it has ended.
func ProcessMemory(pid int) (resident, taken int64) {
	p := &process.Process{Pid: int32(pid)}
	m, err := p.MemoryInfo()
	if err != nil {
		return 0, 0
	}
	return int64(m.RSS), int64(m.RSS - min(m.RSS, reclaimable(p)))
}

// UnmapsParts is set where a program can release a part of a mapped file.
const UnmapsParts = runtime.GOOS != "windows"

// Allocate returns zeroed memory outside the Go heap, which takes RAM only when it is used.
// It starts at a page boundary, and Free releases it.
func Allocate(size int) ([]byte, error) { return allocate(size) }

// Free releases what Allocate returned.
func Free(memory []byte) error { return free(memory) }

// Map maps the start of a file until Unmap; f may be closed before. Writes to a writable mapping
// are seen by all others of the file.
func Map(f *os.File, size int, writable bool) ([]byte, error) { return mapFile(f, size, writable) }

// Unmap releases what Map returned.
func Unmap(mapping []byte) error { return unmap(mapping) }

// SharedMemory returns an empty file without a name, for processes to Map after Grow.
func SharedMemory() (*os.File, error) { return sharedMemory() }

// Grow extends a file of SharedMemory, and may clear it. A lack of space is an error here, and no fault later.
func Grow(f *os.File, size int64) error { return grow(f, size) }
