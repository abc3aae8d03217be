package ring

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"tandem/internal/platform"
)

// errBudget says that something would take the folder over its budget.
var errBudget = errors.New("the disk budget is used up")

// diskRoom counts what a folder takes on the file system, so that it never takes
// more than its budget. Everything large is reserved through it, before it is
// written; the margin is for directories and forgotten files.
//
// Invariant: used+margin <= budget after every take that succeeds.
type diskRoom struct {
	dir    string
	budget int64
	margin int64

	mu      sync.Mutex    // held during I/O
	used    atomic.Int64  // changed with mu held, read by who must not wait without it
	changed chan struct{} // closed when there may be more room

	// taken is where the reserved part of each growing file ends. Only some file systems
	// show that before it is written.
	taken map[string]int64
}

func newDiskRoom(dir string, g geometry) *diskRoom {
	return &diskRoom{dir: dir, budget: g.budget, margin: g.margin, changed: make(chan struct{}), taken: map[string]int64{}}
}

// take reserves [from, from+n) of a file. Errors match errBudget, or ENOSPC if the
// file system is full. Only index files, which are small, may use its spare room.
func (r *diskRoom) take(f *os.File, from, n int64, useSpare bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if used := r.used.Load(); used+n+r.margin > r.budget {
		return fmt.Errorf("%w: %d of %d bytes are used, %d are needed", errBudget, used, r.budget, n)
	}
	if err := r.spare(n); err != nil && !useSpare {
		return err
	}
	if err := platform.Preallocate(f, from, n); err != nil {
		return err
	}
	r.used.Add(n)
	r.taken[f.Name()] = from + n
	return nil
}

// release says that a file grows no more.
func (r *diskRoom) release(path string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.taken, path)
}

// diskSpareMax is the most room on the file system that stays free.
const diskSpareMax = 256 << 20

// spare is ENOSPC if the file system, with n more bytes, would have less than a
// sixteenth of its size free, or 256 MiB if that is less: a cache does not take the
// last of a disk.
func (r *diskRoom) spare(n int64) error {
	free, size, err := platform.Space(r.dir)
	if err != nil {
		return err
	}
	if keep := min(size/16, diskSpareMax); free < n+keep {
		return fmt.Errorf("%w: %d bytes are free, %d of them reserved", platform.ErrNoSpace, free, keep)
	}
	return nil
}

// free is what may still be taken.
func (r *diskRoom) free() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.budget - r.margin - r.used.Load()
}

// bytes is what the folder takes. It does not wait, also where the disk hangs.
func (r *diskRoom) bytes() int64 { return r.used.Load() }

// measure looks at the folder, and wakes those who wait for room.
func (r *diskRoom) measure() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.used.Store(reservedBytes(r.dir, r.taken))
	close(r.changed)
	r.changed = make(chan struct{})
}

// change is closed at the next measure.
func (r *diskRoom) change() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}

// reservedBytes is the disk space of the ring in dir, with a lower bound for some files. What
// goes away meanwhile counts or not.
func reservedBytes(dir string, taken map[string]int64) int64 {
	sum := diskBytes(dir) + diskBytes(filepath.Join(dir, ringLockName))
	for _, d := range ownDirs(dir, "") {
		sum += d.bytes(taken)
	}
	return sum
}
