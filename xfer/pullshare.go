package xfer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// How blocks are shared out among several nodes that hold them.
const (
	// shareMost is the most blocks that one of several is asked for at once: the more, the
	// longer the others wait for them if it is slow.
	shareMost = 16
	// shareParts is into how many parts for each of them a chain is cut at least, so that
	// the faster ones give more.
	shareParts = 4
	// A block is late when it takes shareLate times as long as the node that could give it
	// instead took last time, and at least shareLateMin; shareLateGuess if that gave none.
	shareLate      = 2
	shareLateMin   = 100 * time.Millisecond
	shareLateGuess = time.Second
)

// errPulled ends what is not needed any more.
var errPulled = errors.New("all blocks came")

// collector is one pull. Each source has a goroutine, which asks it for some blocks at a
// time: for those that nobody is asked for, and for those that are late. So a source that
// is slow, frozen or gone needs no rule of its own.
type collector struct {
	pull   *Pull
	start  time.Time
	cancel context.CancelCauseFunc

	mu     sync.Mutex
	blocks []wanted // by place in the chain
	result Pulled
	err    *PullError    // why this node takes no more; nil: it does
	back   chan struct{} // closed, and made anew, when a source has left blocks to others
}

// wanted is a block of the chain.
type wanted struct {
	asked time.Time // when somebody was asked for it; zero: nobody is
	came  bool
	by    *Given // who gave it
	room  Room   // verified and not taken yet: one before it is missing
}

// from asks one source until nothing is left that it could give, or it fails.
func (c *collector) from(ctx context.Context, s *Source, g *Given) {
	late := shareLateGuess
	for {
		places := c.claim(ctx, s, late)
		if len(places) == 0 {
			return
		}
		start := time.Now()
		err := c.ask(ctx, s, g, places)
		took := time.Since(start)
		var unread *unreadError
		if errors.As(err, &unread) {
			g.Unread, s.Memory = unread, nil
		}
		late = max(shareLateMin, shareLate*took)
		if again := c.answered(g, places, took, err); !again {
			return
		}
	}
}

// claim waits for blocks that a source should be asked for; none: it has nothing to do
// any more.
func (c *collector) claim(ctx context.Context, s *Source, late time.Duration) []int {
	for {
		places, soon, back := c.claimNow(s, late)
		if len(places) > 0 || soon == 0 {
			return places
		}
		select {
		case <-back:
		case <-time.After(soon):
		case <-ctx.Done():
			return nil
		}
	}
}

// claimNow also tells when the next block will be late; 0: there is none.
func (c *collector) claimNow(s *Source, late time.Duration) (places []int, soon time.Duration, back <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	most, now := len(c.blocks), time.Now()
	if n := len(c.pull.From); n > 1 {
		most = min(shareMost, most/(shareParts*n)+1)
	}
	for i := range c.blocks[:min(s.Blocks, len(c.blocks))] {
		b := &c.blocks[i]
		wait := late - now.Sub(b.asked) // far below 0 if nobody is asked
		switch {
		case b.came:
		case wait > 0:
			if soon == 0 || wait < soon {
				soon = wait
			}
		case len(places) < most:
			b.asked = now
			places = append(places, i)
		}
	}
	return places, soon, c.back
}

// answered notes what became of a claim, and tells whether its source may be asked again.
func (c *collector) answered(g *Given, places []int, took time.Duration, err error) (again bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g.Asked += len(places)
	g.Took += took
	switch {
	case c.result.Blocks == len(c.blocks):
		if err != nil && slices.ContainsFunc(places, func(i int) bool { return c.blocks[i].by != g }) {
			g.Err = &PullError{Outcome: PullLate}
		}
		c.cancel(errPulled)
		return false
	case err == nil:
		return true
	}
	missing := 0
	for _, i := range places {
		if !c.blocks[i].came {
			missing++
			c.blocks[i].asked = time.Time{}
		}
	}
	close(c.back)
	c.back = make(chan struct{})
	g.Err = PullFailure(err)
	if g.Err.Outcome.own() && c.err == nil {
		c.err = g.Err
		c.cancel(g.Err)
	}
	var unread *unreadError
	if g.Err.Outcome != PullLost || missing == len(places) && !errors.As(err, &unread) {
		return false
	}
	g.Asked -= missing // a connection was cut, or memory is gone: without it, it is asked for the rest
	g.Err = nil
	return true
}

// ask gets blocks from one source, each lane every so many. When it returns nothing is
// written any more by this source.
func (c *collector) ask(ctx context.Context, s *Source, g *Given, places []int) error {
	lanes := min(max(s.Lanes, 1), pullLanesMax, len(places))
	all, ctx := errgroup.WithContext(ctx)
	for lane := range lanes {
		var own []int
		for i := lane; i < len(places); i += lanes {
			own = append(own, places[i])
		}
		all.Go(func() error {
			err := c.lane(ctx, s, g, lane, own)
			var known *PullError
			if cause := context.Cause(ctx); err == nil || errors.As(err, &known) || cause == nil {
				return err
			} else if errors.As(cause, &known) {
				return known // say why the blocks are not made any more
			} else {
				return &PullError{PullCancelled, cause}
			}
		})
	}
	return all.Wait()
}

// verified looks whether a block is what its header says, and hands on all blocks that
// are next in the chain.
func (c *collector) verified(g *Given, at int, room Room) error {
	if err := room.Verify(); err != nil {
		room.Drop()
		return &PullError{PullDamaged, err}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	bytes := int64(len(room.Bytes()))
	g.Bytes += bytes
	c.result.Bytes += bytes
	b := &c.blocks[at]
	if b.came || c.err != nil {
		room.Drop()
		return nil
	}
	b.came, b.room, b.by = true, room, g
	for next := c.result.Blocks; next < len(c.blocks) && c.blocks[next].room != nil; next++ {
		room, c.blocks[next].room = c.blocks[next].room, nil
		if err := c.pull.Sink.Take(room); err != nil {
			return err
		}
		c.blocks[next].by.Blocks++
		if c.result.Blocks++; c.result.Blocks == 1 {
			c.result.First = time.Since(c.start)
		}
	}
	return nil
}

// failure is why not all blocks came; nil: they did.
func (c *collector) failure(ctx context.Context) error {
	if c.result.Blocks == len(c.blocks) {
		return nil
	}
	if c.err != nil {
		return c.err
	}
	for _, g := range c.result.From {
		if g.Err != nil {
			return g.Err
		}
	}
	if ctx.Err() != nil {
		return &PullError{PullCancelled, context.Cause(ctx)}
	}
	return &PullError{PullMissing, errors.New("no node has the blocks")}
}

// dropRest gives back what cannot be used: a block before it is missing.
func (c *collector) dropRest() {
	for _, b := range c.blocks {
		if b.room != nil {
			b.room.Drop()
		}
	}
}
