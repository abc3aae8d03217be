package kvcache

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sync/semaphore"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/xfer"
)

const (
	// lendShare of the memory for blocks is the most that is lent at once: blocks that
	// others read cannot make room for what this node computes itself.
	lendShare = 4
	// lendWait is how long a pull waits for its turn; a puller gives up after five seconds
	// without a byte.
	lendWait = 3 * time.Second
)

// kvLoans are the blocks of this node that others are reading.
type kvLoans struct {
	most   int64 // bytes at once; one block may be larger
	wait   time.Duration
	room   *semaphore.Weighted
	blocks atomic.Int64
}

func newKVLoans(ram int64, wait time.Duration) *kvLoans {
	most := max(ram/lendShare, 1)
	return &kvLoans{most: most, wait: wait, room: semaphore.NewWeighted(most)}
}

// kvHolder gives the blocks of this node to others: xfer.Holder.
type kvHolder struct {
	cache *Cache
	lends *Prefills
}

// Take implements xfer.Holder. A block that has to wait for its turn is not held
// meanwhile.
func (h kvHolder) Take(ctx context.Context, until time.Time, id block.ID) (xfer.HeldBlock, error) {
	loans := h.cache.loans
	ref, err := h.cache.Store.Await(ctx, until, h.lends.over(), id)
	if err != nil {
		return nil, err
	}
	bytes := min(int64(len(ref.Payload())), loans.most)
	if !loans.room.TryAcquire(bytes) {
		ref.Release()
		turn, cancel := context.WithTimeout(ctx, loans.wait)
		defer cancel()
		if loans.room.Acquire(turn, bytes) != nil {
			return nil, &xfer.PullError{Outcome: xfer.PullBusy, Err: fmt.Errorf("outgoing transfers already lease %s, which is the limit", humanize.IBytes(uint64(loans.most)))}
		}
		if ref, err = h.cache.Store.Await(ctx, until, h.lends.over(), id); err != nil {
			loans.room.Release(bytes)
			return nil, err
		}
	}
	loans.blocks.Add(1)
	return &LeasedBlock{ref: ref, back: sync.OnceFunc(func() {
		ref.Release()
		loans.room.Release(bytes)
		loans.blocks.Add(-1)
	})}, nil
}

// LeasedBlock is a block that is lent, until its Release.
type LeasedBlock struct {
	ref  *kvstore.Ref
	back func()
}

func (b *LeasedBlock) Header() block.Header { return b.ref.Header }
func (b *LeasedBlock) Payload() []byte      { return b.ref.Payload() }
func (b *LeasedBlock) Release()             { b.back() }

// Offset is the block's position in the memory that is registered for RDMA.
func (b *LeasedBlock) Offset() uint64 { return b.ref.Offset() }

// Holder serves pulls by peers, which may wait for the blocks of running prefills.
func (k *Cache) Holder(prefills *Prefills) xfer.Holder { return kvHolder{k, prefills} }

// LeasedBlocks counts the blocks that peers are reading.
func (k *Cache) LeasedBlocks() int { return int(k.loans.blocks.Load()) }

// Prefills counts the prompts that are computed for other nodes.
type Prefills struct {
	mu      sync.Mutex
	running int
	none    chan struct{} // closed while there are none
}

func NewPrefills() *Prefills {
	l := &Prefills{none: make(chan struct{})}
	close(l.none)
	return l
}

func (l *Prefills) Begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running++; l.running == 1 {
		l.none = make(chan struct{})
	}
}

func (l *Prefills) End() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running--; l.running == 0 {
		close(l.none)
	}
}

func (l *Prefills) Count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.running
}

// over is closed when no prompt is computed any more: blocks that have not come by then
// could not be kept, and whoever waits for them computes them sooner.
func (l *Prefills) over() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.none
}
