package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"tandem/kvstore/block"
	"tandem/scheduler"
	"tandem/xfer"
)

// The initial time budget of a transfer; see restoreStream for how it grows.
const (
	transferGraceFactor = 2               // times its estimate
	transferGraceMin    = 5 * time.Second // the estimate is a guess for a node that was never used
)

// remotePrefill is a prompt that another node was asked to compute.
type remotePrefill struct {
	ctx      context.Context // ends with the cause if the prefill fails
	cancel   context.CancelCauseFunc
	accepted chan struct{}
}

// order starts the remote prefill. Its blocks stay on that node until run pulls them.
func (w *kvWay) order(spawn func(func())) {
	p := &remotePrefill{accepted: make(chan struct{})}
	p.ctx, p.cancel = context.WithCancelCause(context.Background()) // ended by endRestore
	w.prefill = p
	done := w.node.peers.awaitPrefill()
	spawn(func() {
		defer done()
		if err := w.node.computeThere(p.ctx, w, func() { close(p.accepted) }); err != nil {
			p.cancel(xfer.PullFailure(err))
		}
	})
}

// fetchSource is a peer that supplies blocks, with its totals over all windows.
type fetchSource struct {
	plan      scheduler.Fetch
	transport xfer.Transport
	total     xfer.Given
	failed    bool
}

// peerFetch pulls the blocks of one restore, a window at a time.
type peerFetch struct {
	way     *kvWay
	stream  *restoreStream
	ids     []block.ID
	sources []*fetchSource // the first one has all blocks
	begin   time.Time
	first   time.Duration // until the first block
}

// run continues a stream with blocks from peers. A failure only means that fewer come: the
// engine computes the rest.
func (w *kvWay) run(ctx context.Context, stream *restoreStream, ids []block.ID) {
	end := min(w.fetch.First+w.fetch.Blocks, len(ids))
	if stream.next >= end {
		return
	}
	f := &peerFetch{way: w, stream: stream, ids: ids, begin: time.Now(), sources: []*fetchSource{{plan: w.fetch}}}
	for _, other := range w.others {
		f.sources = append(f.sources, &fetchSource{plan: other})
	}
	grace := max(transferGraceMin, time.Duration(w.fetch.Ms*transferGraceFactor)*time.Millisecond)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if p := w.prefill; p != nil {
		defer context.AfterFunc(p.ctx, func() { cancel(context.Cause(p.ctx)) })()
		if rule := scheduler.Disagg(w.node.cfg.Disagg); rule == scheduler.DisaggAlways || rule == scheduler.DisaggDynamo {
			stream.idle = grace // these rules ignore cost
		}
	}
	main := &f.sources[0].total
	if err := stream.fill(ctx, end, grace, f.pull); err != nil {
		main.Asked = max(main.Asked, main.Blocks+end-stream.next)
		if main.Err == nil && !errors.As(err, &main.Err) {
			main.Err = &xfer.PullError{Outcome: xfer.PullCancelled, Err: err}
		}
	}
	if w.prefill != nil {
		w.prefilled(main.Err)
	}
	f.report()
}

// pull gets blocks [from, to) from the sources that have not failed.
func (f *peerFetch) pull(ctx context.Context, from, to int) error {
	w, wait := f.way, time.Duration(0)
	if w.prefill != nil {
		select {
		case <-w.prefill.accepted:
			wait = xfer.PullWaitMax // the stream's budget ends it sooner
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	to = min(to, from+xfer.PullBlocksMax)
	var asked []*fetchSource
	var plans []scheduler.Fetch
	for _, s := range f.sources {
		if blocks := min(s.plan.First+s.plan.Blocks, to) - from; blocks > 0 && !s.failed {
			asked, plans = append(asked, s), append(plans, scheduler.Fetch{From: s.plan.From, First: from, Blocks: blocks})
		}
	}
	sink := &kvSink{ctx: ctx, store: w.kept.keeper.store, retention: w.retention, push: f.stream.push}
	pulled, transports, err := w.node.peers.pull(ctx, plans, f.ids[from:to], wait, sink)
	f.first = cmp.Or(f.first, pulled.First)
	if err != nil && wait > 0 && pulled.Took >= wait && pulled.Blocks > 0 { // a slow prefill outlasts one pull
		err, pulled.From[0].Err, pulled.From[0].Asked = nil, nil, pulled.Blocks
	}
	for i, g := range pulled.From {
		if s := asked[i]; g.Asked > 0 {
			s.total = xfer.Given{Asked: s.total.Asked + g.Asked, Blocks: s.total.Blocks + g.Blocks, Bytes: s.total.Bytes + g.Bytes, Err: g.Err}
			s.transport, s.failed = transports[i], g.Err != nil && g.Err.Outcome != xfer.PullLate
		}
	}
	return err
}

// report emits one event for each source that was asked.
func (f *peerFetch) report() {
	w := f.way
	for _, s := range f.sources {
		g := s.total
		if g.Asked == 0 {
			continue // the others were faster
		}
		e := KVMoved{ID: w.label, Model: w.model.Name, From: w.node.peers.name(s.plan.From), Made: s.plan.Made, Transport: string(s.transport), Blocks: g.Blocks, Wanted: g.Asked, Bytes: g.Bytes,
			Seconds: time.Since(f.begin).Seconds(), First: f.first.Seconds(), Estimate: w.fetch.Ms / 1000, Outcome: xfer.PullComplete.String()}
		if g.Err != nil {
			e.Outcome, e.Error = g.Err.Outcome.String(), g.Err.Error()
		}
		w.node.events.emit(e)
	}
}
