package layout

import (
	"bufio"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"

	"tandem/internal/platform"
)

// workerPIDs has the processes that hold models of this one, each with its unmapped weights in bytes.
var workerPIDs sync.Map

// CountProcess makes HostCapacity treat the memory of a worker as this process's own, until
// forget is called.
func CountProcess(pid int) (forget func()) {
	workerPIDs.Store(pid, int64(0))
	return func() { workerPIDs.Delete(pid) }
}

// CountUnmapped makes a counted worker count with at least so many bytes. The kernel does not list
// the page-locked memory of GPU drivers as anonymous memory of a process.
func CountUnmapped(pid int, bytes int64) { workerPIDs.CompareAndSwap(pid, int64(0), bytes) }

// HostCapacity is the memory that the models of this process may take together,
// with what they take already: what the machine and the control groups of the
// process have left, plus what the process itself has taken. Where nothing is known, as on
// macOS, the answer is the largest number.
func HostCapacity() int64 {
	free, known := HostFree()
	if !known {
		return math.MaxInt64
	}
	_, taken := ownMemory(platform.ProcessMemory)
	return free + taken
}

// HostFree is what the machine and the control groups of the process have left.
func HostFree() (bytes int64, known bool) {
	available, err := platform.AvailableMemory()
	if err != nil {
		return 0, false
	}
	return withinGroups(os.DirFS("/"), available), true
}

// HostCeiling is the RAM that this process could have if nothing else used any; 0 if that is not known.
var HostCeiling = sync.OnceValue(func() int64 { return groupCeiling(os.DirFS("/"), platform.TotalMemory()) })

func groupCeiling(root fs.FS, total int64) int64 {
	for _, g := range memoryGroups(root) {
		if limit, ok := number(root, path.Join(g.dir, g.limit)); ok {
			total = min(total, limit)
		}
	}
	return total
}

// GrantedHost is the RAM that an explicit limit grants, whatever the system reports as available:
// the part of the limit that the GPUs cannot hold, as far as the machine and the control groups allow.
func GrantedHost(limit, gpuBytes int64) int64 { return min(max(limit-gpuBytes, 0), HostCeiling()) }

// withinGroups limits available memory to what the control groups of this process have left.
func withinGroups(root fs.FS, left int64) int64 {
	for _, g := range memoryGroups(root) {
		if n, ok := g.left(root); ok {
			left = min(left, n)
		}
	}
	return max(left, 0)
}

// ResidentMemory is the host memory of this process and its workers, mapped weights included; 0: unknown.
func ResidentMemory() int64 {
	resident, _ := ownMemory(platform.ProcessMemory)
	return resident
}

// ownMemory adds up the memory of this process and its workers, in bytes.
func ownMemory(of func(pid int) (resident, taken int64)) (resident, taken int64) {
	resident, taken = of(os.Getpid())
	for pid, unmapped := range workerPIDs.Range {
		r, p := of(pid.(int))
		resident += max(r, unmapped.(int64))
		taken += max(p, unmapped.(int64))
	}
	return resident, taken
}

// memoryGroup is a control group that may limit memory, in one of the two versions
// of their file system.
type memoryGroup struct {
	dir          string
	limit, usage string   // files
	filePages    []string // fields of memory.stat
}

// memoryGroups lists the groups of this process and all above them. In a container
// the names may be those of the host; then only the root of the mount is found.
func memoryGroups(root fs.FS) []memoryGroup {
	data, err := fs.ReadFile(root, "proc/self/cgroup")
	if err != nil {
		return nil
	}
	var groups []memoryGroup
	for line := range strings.Lines(string(data)) {
		parts := strings.SplitN(strings.TrimSpace(line), ":", 3) // number:controllers:path
		if len(parts) != 3 {
			continue
		}
		g := memoryGroup{dir: "sys/fs/cgroup", limit: "memory.max", usage: "memory.current", filePages: []string{"inactive_file", "active_file"}}
		switch {
		case parts[1] == "memory":
			g = memoryGroup{dir: "sys/fs/cgroup/memory", limit: "memory.limit_in_bytes", usage: "memory.usage_in_bytes",
				filePages: []string{"total_inactive_file", "total_active_file"}}
		case parts[1] != "":
			continue
		}
		top := g.dir
		for g.dir = path.Join(top, path.Clean("/"+parts[2])); strings.HasPrefix(g.dir, top); g.dir = path.Dir(g.dir) {
			groups = append(groups, g)
		}
	}
	return groups
}

// noLimit is below the number that version 1 of control groups shows for no limit.
const noLimit = 1 << 62

// left is what the group may still take. False: it has no limit, or does not exist
// under this name.
func (g memoryGroup) left(root fs.FS) (int64, bool) {
	limit, ok := number(root, path.Join(g.dir, g.limit))
	if !ok || limit >= noLimit {
		return 0, false
	}
	usage, ok := number(root, path.Join(g.dir, g.usage))
	if !ok {
		return 0, false
	}
	for _, name := range g.filePages {
		n, _ := field(root, path.Join(g.dir, "memory.stat"), name)
		usage -= n
	}
	return limit - max(usage, 0), true
}

// number reads a file that holds one number.
func number(root fs.FS, file string) (int64, bool) {
	data, err := fs.ReadFile(root, file)
	if err != nil {
		return 0, false
	}
	n, err := strconv.ParseInt(strings.TrimSpace(string(data)), 10, 64)
	return n, err == nil && n >= 0
}

// field reads the number after a word at the beginning of a line.
func field(root fs.FS, file, word string) (int64, bool) {
	f, err := root.Open(file)
	if err != nil {
		return 0, false
	}
	defer f.Close()
	for lines := bufio.NewScanner(f); lines.Scan(); {
		var n int64
		if rest, ok := strings.CutPrefix(lines.Text(), word); ok {
			_, err := fmt.Sscan(rest, &n)
			return n, err == nil && n >= 0
		}
	}
	return 0, false
}
