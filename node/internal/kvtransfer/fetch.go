package kvtransfer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"tandem/internal/trial"
	"tandem/kvstore/block"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
	"tandem/xfer"
)

// The initial time budget of a transfer; see RestoreStream for how it grows.
const (
	transferGraceFactor = 2               // times its estimate
	transferGraceMin    = 5 * time.Second // the estimate is a guess for a node that was never used
)

// remotePrefill is a prompt that another node was asked to compute.
type remotePrefill struct {
	ctx      context.Context // ends with the cause if the prefill fails
	cancel   context.CancelCauseFunc
	accepted chan struct{}
	ended    chan struct{}
}

// Start orders the remote prefill, if any. Its blocks stay on that node until Run pulls them.
func (w *kvWay) Start(spawn func(func())) {
	if !w.fetch.Made {
		return
	}
	p := &remotePrefill{accepted: make(chan struct{}), ended: make(chan struct{})}
	p.ctx, p.cancel = context.WithCancelCause(context.Background()) // ended by Close
	w.prefill = p
	done := w.transfers.AwaitPrefill()
	spawn(func() {
		defer close(p.ended)
		defer done()
		defer w.transfers.fleet.Router.Release(w.reserved)
		if err := w.transfers.computeThere(p.ctx, w, func() { close(p.accepted) }); err != nil {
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
	stream  *kvcache.RestoreStream
	ids     []block.ID
	sources []*fetchSource // the first one has all blocks
	begin   time.Time
	first   time.Duration // until the first block
}

// Run continues a stream with blocks from peers. A failure only means that fewer come: the
// engine computes the rest.
func (w *kvWay) Run(ctx context.Context, stream *kvcache.RestoreStream, ids []block.ID) {
	grace := max(transferGraceMin, time.Duration(w.fetch.Ms*transferGraceFactor)*time.Millisecond)
	if w.kept.Whole() {
		ids = slices.Concat(ids, w.wholeParts(ctx, grace+w.cost(0, w.Tokens())))
	}
	plan := w.fetch
	if w.kept.StateBytes > 0 { // ids end with the checkpoint
		plan.Blocks = len(ids) - plan.First
	}
	end := min(plan.First+plan.Blocks, len(ids))
	if stream.Next >= end {
		return
	}
	f := &peerFetch{way: w, stream: stream, ids: ids, begin: time.Now(), sources: []*fetchSource{{plan: plan}}}
	for _, other := range w.others {
		f.sources = append(f.sources, &fetchSource{plan: other})
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if p := w.prefill; p != nil {
		defer context.AfterFunc(p.ctx, func() { cancel(context.Cause(p.ctx)) })()
		if rule := w.transfers.fleet.Router.Disagg(); rule == scheduler.DisaggAlways || rule == scheduler.DisaggDynamo {
			stream.IdleTimeout = grace // these rules ignore cost
		}
	}
	if forced := w.trial != nil && w.trial.From != ""; forced {
		stream.IdleTimeout = grace
	}
	main := &f.sources[0].total
	if err := stream.Fill(ctx, end, grace, f.pull); err != nil {
		main.Asked = max(main.Asked, main.Blocks+end-stream.Next)
		if main.Err == nil && !errors.As(err, &main.Err) {
			main.Err = &xfer.PullError{Outcome: xfer.PullCancelled, Err: err}
		}
	}
	if w.prefill != nil {
		w.prefilled(main.Err)
	}
	if w.trial != nil {
		recordTransfer(w.trial, f.sources[0])
	}
	f.report(stream.Next >= end)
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
	sink := w.transfers.cache.Sink(ctx, f.stream, w.retention)
	pulled, transports, err := w.transfers.pull(ctx, plans, f.ids[from:to], wait, sink, w.trial)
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

// report emits one event for each source that was asked. complete: all blocks have arrived.
func (f *peerFetch) report(complete bool) {
	w := f.way
	for _, s := range f.sources {
		g := s.total
		if g.Asked == 0 {
			continue // the others were faster
		}
		e := event.KVMoved{ID: w.label, Model: w.model.Name, From: w.transfers.fleet.Name(s.plan.From), Made: s.plan.Made, Transport: string(s.transport), Blocks: g.Blocks, Wanted: g.Asked, Bytes: g.Bytes,
			Seconds: time.Since(f.begin).Seconds(), First: f.first.Seconds(), Estimate: w.fetch.Ms / 1000, Outcome: xfer.PullComplete.String()}
		if g.Err != nil {
			e.Outcome, e.Error = g.Err.Outcome.String(), g.Err.Error()
		}
		w.transfers.env.Events.Emit(e)
		transfer := e.Transfer()
		if complete { // other sources made up for it
			transfer.Failure = ""
		}
		w.blocks.RecordTransfer(transfer)
	}
}

// pull gets blocks of a chain from the nodes that hold them, over the way that is fastest
// to each, and learns how fast that is. ways are those, in the order of from. What came is
// in the sink, whatever the error, which is a *xfer.PullError.
func (tr *Transfers) pull(ctx context.Context, from []scheduler.Fetch, ids []block.ID, wait time.Duration, sink xfer.Sink, control *trial.Control) (pulled xfer.Pulled, ways []xfer.Transport, err error) {
	pull := xfer.Pull{IDs: ids, Wait: wait, Sink: sink}
	for _, f := range from {
		// Beside memory a connection carries words about blocks, and those that found no place;
		// without it, should it have gone this moment, all of them.
		way, carrier := tr.transports(f.From, control)
		memory := tr.memory.of(f.From, way)
		if memory == nil {
			way = carrier
		}
		ways = append(ways, way)
		pull.From = append(pull.From, xfer.Source{Blocks: f.Blocks, Lanes: xfer.BulkLanes(way), Memory: memory, Open: func(ctx context.Context, lane int) (*xfer.Stream, error) {
			return tr.mesh.Link.OpenBulk(ctx, f.From, xfer.ServicePull, carrier, lane)
		}})
	}
	paths := tr.mesh.Paths.Changed()
	end := tr.pulls.begin()
	pulled, err = pull.Run(ctx)
	alone := end()
	onePath := paths == tr.mesh.Paths.Changed() // else the rate may be of two networks
	for i, g := range pulled.From {
		if g.Unread != nil {
			tr.memory.failed(from[i].From, ways[i])
			ways[i] = tr.bulk.network(from[i].From)
		} else if wait == 0 && len(from) == 1 && alone && onePath { // several share this node's wire
			tr.bulk.moved(from[i].From, ways[i], g.Bytes, g.Took)
		}
		var remote *xfer.RemoteError // it answered: the way is not to blame
		if g.Err != nil && g.Err.Outcome == xfer.PullLost && g.Blocks == 0 && !errors.As(g.Err, &remote) {
			tr.bulk.failed(from[i].From, ways[i], g.Err)
			tr.memory.failed(from[i].From, ways[i])
		}
	}
	return pulled, ways, err
}
