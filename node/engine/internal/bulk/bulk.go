// Package bulk copies large buffers past the CPU's caches, and the largest on several cores, because
// one core cannot saturate memory.
package bulk

import (
	"runtime"
	"sync"
	"sync/atomic"
)

const (
	pieceBytes = 4 << 20
	coresMax   = 4
	// coreBytes is worth waking another core.
	coreBytes = 10 << 20
	// cachedBytes may still be in a cache when they are read.
	cachedBytes = 4 << 20
)

// Pair is the arguments of a copy.
type Pair struct{ Dst, Src []byte }

// Copy has the effect of the built-in copy for each pair. No two buffers may overlap.
func Copy(pairs ...Pair) {
	var pieces []Pair
	total := 0
	for _, p := range pairs {
		size := min(len(p.Dst), len(p.Src))
		for at := 0; at < size; at += pieceBytes {
			end := min(at+pieceBytes, size)
			pieces = append(pieces, Pair{p.Dst[at:end], p.Src[at:end]})
		}
		total += size
	}
	if total < cachedBytes {
		for _, p := range pieces {
			copy(p.Dst, p.Src)
		}
		return
	}
	var taken atomic.Int64
	work := func() {
		for n := int(taken.Add(1)); n <= len(pieces); n = int(taken.Add(1)) {
			stream(pieces[n-1].Dst, pieces[n-1].Src)
		}
	}
	var helpers sync.WaitGroup
	for range min(runtime.GOMAXPROCS(0), coresMax, total/coreBytes) - 1 {
		helpers.Go(work)
	}
	work()
	helpers.Wait()
}
