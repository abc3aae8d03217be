package stage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/pipeline/wire"
)

const (
	exportTime  = 2 * time.Millisecond // that exports may add between two frames
	backlogPoll = 2 * time.Millisecond // between two offers to a backlogged store
	vacateGrace = time.Second          // that a slow store may delay the reuse of a slot
	closeGrace  = 5 * time.Second      // that it may delay the end of the stage
)

// request is one sequence's use of this stage's prefix cache.
type request struct {
	blocks *kvcache.Sequence       // nil: no prefix cache
	states engine.CheckpointStream // blocks, if the layers resume only at checkpoints
	tokens []engine.Token          // prompt and response; only appended to
	wake   chan struct{}           // one slot: more blocks have been read
	ended  bool

	background bool   // it is a background prefill
	onEnd      func() // set under executor.mu; may be nil

	// Positions [exported, wanted) of seq wait for export.
	seq              engine.SeqID
	exported, wanted int
	saves            []save
	delayed          time.Duration // for which steps have waited for a slow store to take its window rows

	// A restore has reached position restored; rows follow there.
	restored, restoreEnd int
	rows                 []engine.Rows
}

// newRequest looks up a prompt. The request counts as running on this node until it is
// released, so that a shutdown waits for it, unless it is a background prefill.
func (x *executor) newRequest(handle uint64, c *wire.Request) (reply wire.Reply) {
	text := c.Tokens
	if x.backend.Info().TakesImageInput {
		text = engine.TextTokens(text)
	}
	if err := x.admit(handle, text); err != nil {
		return wire.Reply{Fault: wire.FaultOf(err)}
	}
	r := &request{tokens: slices.Clip(c.Tokens), wake: make(chan struct{}, 1), background: c.Background}
	reply.Checked = new(0)
	if r.blocks = x.cache.OpenSequence(c.Tenant, r.tokens, kvcache.Retention(c.NoDisk), x.env.Go); r.blocks != nil {
		r.blocks.Background, r.blocks.ToolStep = c.Background, c.Background
		r.blocks.Start(func() {
			select {
			case r.wake <- struct{}{}:
			default:
			}
		})
		if x.states != nil || x.saver != nil {
			r.states, _ = any(r.blocks).(engine.CheckpointStream)
		}
		reply.Cached, _ = r.blocks.Cached()
		*reply.Checked = r.blocks.Checked(reply.Cached)
		switch c.Check {
		case wire.CheckSound:
			r.blocks.Confirm()
		case wire.CheckWrong:
			r.blocks.Reject()
		}
	}
	if !r.background {
		x.env.Running.Add(1)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.requests[handle] = r
	return reply
}

// onEnd calls end when a request is released.
func (x *executor) onEnd(handle uint64, end func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if r := x.requests[handle]; r != nil {
		r.onEnd = end
	} else {
		end()
	}
}

// onlyBackground reports whether the frames that arrive now belong to a background prefill.
func (x *executor) onlyBackground() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, r := range x.requests {
		if !r.background {
			return false
		}
	}
	return len(x.requests) > 0
}

func (x *executor) endRequest(r *request) {
	if !r.background {
		x.env.Running.Add(-1)
	} else if r.onEnd != nil {
		r.onEnd()
	}
	if r.ended = true; r.blocks != nil && !slices.Contains(x.backlog, r) {
		r.blocks.Close()
	}
}

// cached returns the request of a handle if it uses the prefix cache, else nil.
func (x *executor) cached(handle uint64) *request {
	x.mu.Lock()
	defer x.mu.Unlock()
	if r := x.requests[handle]; r != nil && r.blocks != nil {
		return r
	}
	return nil
}

// queueExport adds positions to the backlog, unless a failure has emptied their sequence.
func (x *executor) queueExport(r *request, seq engine.SeqID, from, to int) bool {
	held := x.held[seq]
	if r == nil || from > to || to == 0 || to > len(held) || from%r.blocks.Size() != 0 {
		return false
	}
	if len(r.tokens) < to {
		r.tokens = append(r.tokens, held[len(r.tokens):to]...)
	}
	if !slices.Equal(r.tokens[from:to], held[from:to]) {
		return false
	}
	if !slices.Contains(x.backlog, r) {
		r.exported, r.wanted, x.backlog = min(from, len(r.blocks.IDs)*r.blocks.Size()), 0, append(x.backlog, r)
	}
	if to >= r.wanted {
		r.seq, r.wanted = seq, to
	}
	return true
}

// export works on the backlog for about limit.
func (x *executor) export(limit time.Duration) {
	deadline := time.Now().Add(limit)
	x.settle(func(r *request) bool {
		r.rows, r.restoreEnd = nil, 0 // an export ends a restore
		for size := r.blocks.Size(); len(r.saves) > 0 || r.exported+size <= r.wanted; {
			switch {
			case time.Now().After(deadline):
				return false
			case len(r.saves) > 0 && r.saves[0].pos < r.exported+size:
				if !x.offerSave(r) {
					return false
				}
			case x.offerBlock(r, r.exported, r.exported+size):
				r.exported += size
			default:
				return false
			}
		}
		return true
	})
}

// offerBlock stores the rows of positions [from, to). False: the store needs time.
func (x *executor) offerBlock(r *request, from, to int) bool {
	room := r.blocks.Room(r.tokens, from, to)
	if room != nil && x.saver != nil { // such a block only links a state to its tokens
		clear(room)
		r.blocks.Kept(true)
	} else if room != nil {
		r.blocks.Kept(x.backend.Export(r.seq, from, to, room) == nil)
	}
	return room != nil || !r.blocks.Backlogged()
}

// settle takes the requests for which done is true out of the backlog.
func (x *executor) settle(done func(*request) bool) {
	x.backlog = slices.DeleteFunc(x.backlog, func(r *request) bool {
		if !done(r) {
			return false
		}
		if r.saves = nil; r.ended {
			r.blocks.Close()
		}
		return true
	})
}

func (x *executor) exportUntil(limit time.Duration, done func() bool) {
	for deadline := time.Now().Add(limit); !done() && time.Now().Before(deadline); x.export(limit / 4) {
		<-time.After(backlogPoll)
	}
}

// saveWindows exports the blocks whose rows leave a compact window with the step that held already
// includes. A slow store may delay each request by vacateGrace in all, and then loses blocks.
func (x *executor) saveWindows() {
	if x.ring == 0 {
		return
	}
	for _, r := range slices.Clone(x.backlog) {
		safe := func() bool { return !slices.Contains(x.backlog, r) || r.exported >= len(x.held[r.seq])-x.ring }
		if safe() {
			continue
		}
		x.export(vacateGrace)
		began := time.Now()
		x.exportUntil(vacateGrace-r.delayed, safe)
		r.delayed += time.Since(began)
	}
}

// needs reports whether r has yet to export rows of seq at or after a position.
func (r *request) needs(seq engine.SeqID, from int) bool { return r.seq == seq && r.wanted > from }

// vacate prepares for the loss of the rows of seq starting at from. Their exports move to a
// copy of the rows if there is one, and get vacateGrace otherwise.
func (x *executor) vacate(seq engine.SeqID, from int) {
	needs := func(r *request) bool { return r.needs(seq, from) }
	for _, r := range x.backlog {
		for other, held := range x.held {
			if needs(r) && len(held) >= r.wanted && slices.Equal(held[:r.wanted], r.tokens[:r.wanted]) {
				r.seq = engine.SeqID(other)
			}
		}
	}
	x.exportUntil(vacateGrace, func() bool { return !slices.ContainsFunc(x.backlog, needs) })
	x.abandon(seq, from)
}

func (x *executor) abandon(seq engine.SeqID, from int) {
	x.settle(func(r *request) bool { return r.needs(seq, from) })
}

// restoring returns a request whose stream of cached rows is at from, and stops at end.
func (x *executor) restoring(handle uint64, from, end int) (*request, error) {
	r := x.cached(handle)
	switch {
	case r == nil || end == 0 || end > len(r.blocks.Prompt):
		return nil, errEvicted
	case r.restored == from && r.restoreEnd == end:
		return r, nil
	case from%r.blocks.Size() != 0:
		return nil, fmt.Errorf("a restore cannot start at position %d, inside a block", from)
	}
	x.settle(func(other *request) bool { return other == r })
	r.restoreEnd, r.rows = 0, nil
	var have int
	if r.states != nil {
		have, _ = r.states.Checkpoint(end)
	} else {
		_, _, have = r.blocks.Restorable()
	}
	if have < end {
		return nil, errEvicted
	}
	r.restored, r.restoreEnd = from, end
	return r, nil
}

// restore imports one piece of a prefix. The store reads ahead of it, on all stages at once.
func (x *executor) restore(ctx context.Context, f *wire.Frame) error {
	if x.states != nil { // its Import drops later rows
		x.cut(f.Seq, f.From)
	}
	if f.From != len(x.held[f.Seq]) || f.From >= f.To || f.To > f.End {
		return fmt.Errorf("positions %d to %d cannot be restored into a sequence of %d tokens", f.From, f.To, len(x.held[f.Seq]))
	}
	r, err := x.restoring(f.Handle, f.From, f.End)
	if err != nil {
		return err
	}
	for r.restored < f.To {
		if err := r.awaitRows(ctx); err != nil {
			return err
		}
		n, to := 0, r.restored
		for ; n < len(r.rows) && to < f.To; n++ {
			to += r.rows[n].Tokens
		}
		if to > f.To {
			return fmt.Errorf("a restore cannot stop at position %d, inside a block", f.To)
		}
		if err := x.backend.Import(f.Seq, r.restored, r.rows[:n]); err != nil {
			return err
		}
		r.rows, r.restored = r.rows[n:], to
	}
	x.held[f.Seq] = append(x.held[f.Seq], r.tokens[f.From:f.To]...)
	if f.To == f.End && r.states == nil {
		return r.endRestore(ctx)
	}
	return nil
}

// endRestore accounts for a restore once its reader has finished.
func (r *request) endRestore(ctx context.Context) error {
	if err := r.awaitRows(ctx); !errors.Is(err, errEvicted) {
		return err
	}
	r.blocks.Restored(r.restoreEnd)
	r.restoreEnd = 0
	return nil
}

var errEvicted = errors.New("a cached block is damaged, evicted or too slow to read")

// awaitRows returns errEvicted at the end of the stream, which has a time budget of its own.
func (r *request) awaitRows(ctx context.Context) error {
	for len(r.rows) == 0 {
		var more bool
		if r.rows, more = r.blocks.Next(r.restored, r.restoreEnd); len(r.rows) > 0 {
			break
		}
		if !more {
			return errEvicted
		}
		select {
		case <-r.wake:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
