package kvtransfer

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"tandem/internal/trial"
	"tandem/kvstore"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/scheduler"
	"tandem/xfer"
)

const (
	// piecesHeld bridge the time in which the link carries a recurrent state.
	piecesHeld = 5
	// shareGrace is how far a helper may lag behind its estimate.
	shareGrace = 2 * time.Second
	// proofMax bounds the wait for the first piece while this node still proves the cut.
	proofMax = 2 * time.Minute
	// explainedMs is the prefill from which a response says why its engine cannot share it.
	explainedMs = 5000
	// A cut stays while the best one is within a cutSlack-th of the layers, since a new one needs a proof.
	cutSlack = 20
)

var errHelperLags = &xfer.PullError{Outcome: xfer.PullLate, Err: errors.New("computing alone is faster than waiting for the helper")}

// helper is the engine.Helper of a sequence: another node.
type helper struct {
	transfers *Transfers
	model     reports.Target
	blocks    *kvcache.Sequence
	plan      scheduler.Share
	cut       engine.Cut
	layers    int // of the model
	request   ShareRequest
	trial     *trial.Control // nil: an ordinary request
	moved     event.KVMoved

	// From Start on.
	began          time.Time
	cancel, finish context.CancelFunc
	waiting        context.Context // ends when the engine first asks for a piece
	ask            context.CancelFunc
	pieces, spare  chan *engine.Piece
	ended          error         // set before pieces is closed
	lent           *engine.Piece // to the engine
	position       int           // after the last piece that was lent

	saved atomic.Pointer[contract.Savings]
}

// chosenShare is the shared prefill that a decision has chosen or a trial asks for, or nil.
func chosenShare(d scheduler.Decision, control *trial.Control) *scheduler.Share {
	if control != nil && control.Source != trial.Auto {
		possible := slices.Concat(d.Shares, d.ShortShares)
		i := slices.IndexFunc(possible, func(s scheduler.Share) bool { return string(s.Helper) == control.From })
		if i < 0 || control.Source != trial.Shared {
			return nil
		}
		possible[i].LeadMs = forcedEstimateMs
		return &possible[i]
	}
	if len(d.Shares) == 0 || d.Ways[0].Kind != scheduler.Shared {
		return nil
	}
	return &d.Shares[0]
}

// newHelper returns nil if the engine is no longer the one that was reported.
func (tr *Transfers) newHelper(m reports.Target, info engine.Info, label string, b *kvcache.Sequence, plan scheduler.Share, control *trial.Control) engine.Helper {
	pair := [2]string{m.Digest, string(plan.Helper)}
	if last, ok := tr.cuts.Load(pair); ok && max(last.(int)-plan.Cut, plan.Cut-last.(int)) <= info.Layers/cutSlack {
		plan.Cut = last.(int)
	}
	tr.cuts.Store(pair, plan.Cut)
	cut, err := info.Cut(plan.Cut)
	if err != nil {
		return nil
	}
	return &helper{transfers: tr, model: m, blocks: b, plan: plan, cut: cut, layers: info.Layers, trial: control,
		request: ShareRequest{Model: m.Name, Digest: m.Digest, Fingerprint: b.Model.Fingerprint, Build: info.Engine, Salt: b.Tenant, NoDiskCache: b.Retention == kvstore.RAMOnly},
		moved: event.KVMoved{ID: label, Model: m.Name, From: tr.fleet.Name(plan.Helper), Made: true, Layers: plan.Cut, Transport: string(tr.bulk.network(plan.Helper)),
			Estimate: plan.Ms / 1000, Outcome: xfer.PullComplete.String()}}
}

func (h *helper) Plan() (cut, chunk int) { return h.plan.Cut, h.plan.Chunk }

func (h *helper) Start(o engine.Order, wake func()) {
	var ctx, unfinished context.Context
	ctx, h.cancel = context.WithCancel(context.Background()) // ended by Close
	unfinished, h.finish = context.WithCancel(ctx)
	h.waiting, h.ask = context.WithCancel(ctx)
	h.began = time.Now()
	h.request.Order = o
	h.position = o.From
	h.pieces = make(chan *engine.Piece, piecesHeld)
	h.spare = make(chan *engine.Piece, piecesHeld)
	for range piecesHeld {
		h.spare <- &engine.Piece{}
	}
	h.transfers.env.Go(func() {
		defer wake()
		defer close(h.pieces)
		router := h.transfers.fleet.Router
		err := h.receive(ctx, unfinished, wake)
		if err == nil {
			h.ended = io.EOF
			router.RecordSuccess(h.plan.Helper, h.model.PrefillKey())
			return
		}
		failure := xfer.PullFailure(err)
		h.ended = failure
		if unfinished.Err() == nil && failure.Outcome != xfer.PullBusy {
			router.RecordFailure(h.plan.Helper, h.model.PrefillKey())
		}
	})
}

// receive sends the order and reads its pieces. Waiting for them spends a budget, and each earns what
// this node would have taken for it alone. The budget is capped, so that a frozen helper is soon left.
func (h *helper) receive(ctx, unfinished context.Context, wake func()) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer func() {
		if err != nil && ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		cancel(nil)
	}()
	o, cost := &h.request.Order, h.blocks.Cost
	budget := shareGrace + time.Duration(transferGraceFactor*h.plan.LeadMs)*time.Millisecond
	most := budget + cost(len(o.Tokens)-o.Chunk, len(o.Tokens))
	timer := time.AfterFunc(proofMax, func() { cancel(errHelperLags) })
	defer timer.Stop()
	first := budget
	begun := context.AfterFunc(h.waiting, func() { timer.Reset(first) }) // until then, both prove the cut
	defer begun()
	s, err := h.transfers.mesh.Link.OpenBulk(ctx, h.plan.Helper, ServiceShare, xfer.Transport(h.moved.Transport), 0)
	if err != nil {
		return err
	}
	defer s.Close()
	defer h.transfers.pulls.begin()() // nothing else may measure the link meanwhile
	if err := rpc.WriteJSON(s, h.request); err != nil {
		return err
	}
	defer context.AfterFunc(unfinished, func() { _ = s.CloseWrite() })() // a broken stream fails the next read
	for i, pos := 0, o.From; pos < len(o.Tokens); i++ {
		var p *engine.Piece
		select {
		case p = <-h.spare:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		deadline := time.Now().Add(budget)
		if i > 0 {
			timer.Reset(budget)
		}
		if err := readPiece(s, h.cut, o.Chunk, p); err != nil {
			return err
		}
		begun()
		timer.Stop()
		if i > 0 {
			budget = min(time.Until(deadline)+cost(pos, pos+p.Tokens), most)
		}
		pos += p.Tokens
		h.pieces <- p
		wake()
	}
	return nil
}

func (h *helper) Next() (*engine.Piece, error) {
	h.ask()
	if h.lent != nil {
		h.spare <- h.lent
		h.lent = nil
	}
	select {
	case h.lent = <-h.pieces:
	default:
		return nil, nil
	}
	if h.lent == nil {
		return nil, h.ended
	}
	if h.moved.Bytes == 0 {
		h.moved.First = time.Since(h.began).Seconds()
	}
	h.moved.Bytes += int64(len(h.lent.Data) + len(h.lent.State))
	h.blocks.Helped(h.position, h.position+h.lent.Tokens)
	h.position += h.lent.Tokens
	return h.lent, nil
}

func (h *helper) Finish() { h.finish() }

func (h *helper) Close(tokens int, err error) {
	e, o, size := h.moved, &h.request.Order, h.blocks.Model.BlockTokens
	if h.cancel != nil {
		h.cancel()
		h.dropPieces()
		h.blocks.OfferHelped()
		e.Seconds = time.Since(h.began).Seconds()
		e.Wanted = (len(o.Tokens) - o.From) / size
		e.Blocks = tokens / size
		h.saved.Store(&contract.Savings{SharedWith: e.From, SharedTokens: tokens, HelperTokens: tokens * h.plan.Cut / h.layers,
			SharedSeconds: h.blocks.Cost(o.From, o.From+tokens).Seconds() - e.Seconds})
	}
	if err != nil {
		e.Error = err.Error()
		e.Outcome = xfer.PullCancelled.String()
	}
	if failure, ok := errors.AsType[*xfer.PullError](err); ok {
		e.Outcome = failure.Outcome.String()
		if failure.Outcome == xfer.PullBusy && failure.Err != nil { // the outcome's own text is about a pull
			e.Error = failure.Err.Error()
		}
	}
	if h.trial != nil {
		h.trial.Record(func(kv *trial.KV) { kv.PeerBlocks, kv.Transport, kv.PeerError = e.Blocks, e.Transport, e.Error })
	}
	h.blocks.RecordTransfer(e.Transfer())
	h.transfers.env.Events.Emit(e)
}

// dropPieces frees their memory, since the request keeps its helper until it ends.
func (h *helper) dropPieces() {
	h.lent = nil
	h.transfers.env.Go(func() {
		for range h.pieces {
		}
		for len(h.spare) > 0 {
			<-h.spare
		}
	})
}

// SharedSavings is what the helper of a request has saved it, if it had one.
func SharedSavings(of engine.Helper) contract.Savings {
	if h, ok := of.(*helper); ok && h.saved.Load() != nil {
		return *h.saved.Load()
	}
	return contract.Savings{}
}

// HelperName names the node that shares a request's prefill; "" if none does.
func HelperName(of engine.Helper) string {
	if h, ok := of.(*helper); ok {
		return h.moved.From
	}
	return ""
}
