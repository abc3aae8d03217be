package compute

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// countArenas counts the inaccessible reserves at the end of glibc's arenas, which are aligned to
// their size. Go's heap has one too.
func countArenas(t *testing.T) (count int) {
	t.Helper()
	const arenaBytes = 64 << 20
	maps, err := os.ReadFile("/proc/self/maps")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(maps)) {
		var start, end uint64
		var access string
		if _, err := fmt.Sscanf(line, "%x-%x %s", &start, &end, &access); err != nil {
			t.Fatal(err)
		}
		if access == "---p" && end%arenaBytes == 0 {
			count++
		}
	}
	return count
}

func TestThreadsShareFewArenas(t *testing.T) {
	if os.Getenv("MALLOC_ARENA_MAX") != "" {
		t.Skip("MALLOC_ARENA_MAX overrides the limit")
	}
	const threads = 32
	before := countArenas(t)
	var started, running sync.WaitGroup
	started.Add(threads)
	for range threads {
		running.Go(func() {
			runtime.LockOSThread()
			started.Done()
			started.Wait()
		})
	}
	running.Wait()
	if added := countArenas(t) - before; added > 3 {
		t.Errorf("%d threads have added %d arenas, want at most 3 beside the main one", threads, added)
	}
}
