// Package gpuuse finds out whether another program uses a GPU, from NVML and from amdgpu's files.
package gpuuse

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/platform/dynlib"
	"tandem/internal/units"
)

// A desktop with a browser should stay below these limits, and a game above them.
const (
	idleBusyMin    = 50      // percent, while this node computes nothing: an idle GPU clocks down
	sharedBusyMin  = 25      // percent, beside this node's own work
	memoryMin      = 2 << 30 // bytes, and at least
	memoryFraction = 3       // a third of the GPU's memory
	displayBytes   = 2 << 30 // a GPU with no more than this, beside a larger one, is taken to drive only the display
)

// sample is the state of one GPU.
type sample struct {
	total, used uint64 // bytes
	busy        int    // percent, of all processes
	own         uint64 // bytes that this node's processes hold
	ownListed   bool   // the driver lists one of them
	othersBusy  int    // percent; 0 if the driver does not divide it among processes
}

// source reads the GPUs of one driver. own has the ids of this node's processes.
type source func(own []int) []sample

// Monitor looks at the GPUs. It is for one goroutine.
type Monitor struct {
	root    fs.FS // for /proc and /sys
	sources []source
}

// Open returns a Monitor, or why no GPU can be watched.
func Open() (*Monitor, error) {
	m := &Monitor{root: os.DirFS("/")}
	nvidia, err := openNVML(dynlib.NVML)
	if err == nil {
		m.sources = append(m.sources, nvidia)
	}
	if cards := amdgpuCards(m.root); len(cards) > 0 {
		m.sources = append(m.sources, amdgpu{m.root, cards}.read)
	}
	if len(m.sources) == 0 {
		return nil, errors.New("no amdgpu card was found, and NVML is unavailable: " + err.Error())
	}
	return m, nil
}

// OtherUser describes how other programs use a GPU, or returns "". ownUse reports whether this
// node holds GPU memory, and whether it computes.
func (m *Monitor) OtherUser(ownUse func() (holds, works bool)) string {
	held, worked := ownUse()
	var gpus []sample
	own := m.ownProcesses()
	for _, read := range m.sources {
		gpus = append(gpus, read(own)...)
	}
	holds, works := ownUse()
	return otherUser(gpus, held || holds, worked || works)
}

// otherUser uses only figures that cannot be this node's own. In a container or under WSL the
// driver may list its processes under other ids, or not at all.
func otherUser(gpus []sample, holds, works bool) string {
	listed := slices.ContainsFunc(gpus, func(g sample) bool { return g.ownListed })
	large := slices.ContainsFunc(gpus, func(g sample) bool { return g.total > displayBytes })
	for _, g := range gpus {
		switch others := g.used - min(g.own, g.used); {
		case large && g.total <= displayBytes:
		case !works && g.busy >= idleBusyMin, listed && works && g.othersBusy >= sharedBusyMin:
			return "another program is using the GPU"
		case (listed || !holds) && others >= max(memoryMin, g.total/memoryFraction):
			return "other programs hold " + units.Bytes(int64(others)) + " of GPU memory"
		}
	}
	return ""
}

// ownProcesses are this process and its children, the workers.
func (m *Monitor) ownProcesses() []int {
	own := []int{os.Getpid()}
	lists, _ := fs.Glob(m.root, "proc/self/task/*/children") // the pattern is valid
	for _, list := range lists {
		for field := range strings.FieldsSeq(readText(m.root, list)) {
			if pid, err := strconv.Atoi(field); err == nil {
				own = append(own, pid)
			}
		}
	}
	return own
}

// readText returns "" for a file that cannot be read: processes and GPUs come and go.
func readText(root fs.FS, name string) string {
	data, _ := fs.ReadFile(root, name)
	return strings.TrimSpace(string(data))
}
