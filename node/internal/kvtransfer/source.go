package kvtransfer

import (
	"context"
	"slices"

	"tandem/internal/story"
	"tandem/internal/trial"
	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
	"tandem/scheduler"
	"tandem/xfer"
)

// kvWay is how one sequence of this node gets the KV of its prompt from another one:
// what that holds, or what it computes for this prompt.
type kvWay struct {
	transfers *Transfers
	model     reports.Target
	blocks    *kvcache.Sequence
	kept      *kvcache.Model
	label     string
	tenant    string
	tokens    []engine.Token
	fetch     scheduler.Fetch
	others    []scheduler.Fetch // of the same, from nodes that have some of it, too
	reason    string

	names block.Checkpoints   // of a model that has any
	cost  kvcache.PrefillCost // on this node

	tail      int // tokens between the last full block and the checkpoint
	retention kvstore.Retention
	toolStep  bool
	priority  int
	prefill   *remotePrefill // once it is ordered

	reserved fleet.Reservation // of the prefill node, if fetch.Made
	trial    *trial.Control    // nil: an ordinary request
}

// chooseWay decides, when a sequence is about to begin here, whether another node
// gives, or computes, what this one lacks. Nil: this node computes it. mayAsk: another
// node may be asked to compute; those that compute for others do not pass that on.
// It sets r.Helper if another node is to share the prefill of the rest.
func (tr *Transfers) chooseWay(m reports.Target, loaded *runner.Model, r *engine.Request, b *kvcache.Sequence, mayAsk bool, control *trial.Control) *kvWay {
	if !tr.mesh.IsOpen() || tr.fleet.Size() < 2 {
		return nil
	}
	if control == nil && b.AvoidsPeers() {
		b.Shared = "no KV from other nodes: this prefix has failed a spot check"
		return nil
	}
	stats := loaded.Engine.Stats()
	d, reserved, err := tr.fleet.Router.KVSource(m, b, mayAsk, stats.Running == 0)
	if err != nil {
		return nil // this node's own figures are not known yet
	}
	if control != nil {
		tr.recordEstimates(control, d)
	}
	if share := chosenShare(d, control); share != nil {
		r.Helper = tr.newHelper(m, loaded.Engine.Info(), r.Label, b, *share, control)
		b.Shared = d.KVReason
		if control != nil && control.Source == trial.Shared { // d may explain another choice
			b.Shared = "prefill shared with " + tr.fleet.Name(share.Helper)
		}
	} else if why := stats.NoRanges; why != "" && mayAsk && d.EstimateMs > explainedMs {
		b.Shared = "no shared prefill: " + why
		b.Record(func(kv *story.KV) { kv.NoSharing = why })
	}
	if control != nil && control.Source != trial.Auto {
		if reserved.Node != "" {
			tr.fleet.Router.Release(reserved)
		}
		d, reserved = scheduler.Decision{Fetch: forcedFetch(control, b)}, fleet.Reservation{}
	}
	tr.recordOptions(b, d, mayAsk)
	if mayAsk && len(d.Ways) > 1 { // else the request is another node's, which tells of its own choice
		tr.env.Events.Emit(event.KVWayChosen{ID: r.Label, Model: m.Name, PromptTokens: len(b.Prompt), Ways: tr.named(d.Ways), Reason: d.Reason})
	}
	if len(d.Fetch) == 0 {
		return nil
	}
	w := &kvWay{transfers: tr, model: m, blocks: b, kept: b.Model, label: r.Label, tenant: b.Tenant, tokens: b.Prompt, fetch: d.Fetch[0], others: d.Fetch[1:], reason: d.KVReason,
		retention: b.Retention, toolStep: b.ToolStep, reserved: reserved, trial: control}
	if b.Model.StateBytes > 0 && !w.endAtCheckpoint(b) {
		w.Close()
		return nil
	}
	return w
}

// endAtCheckpoint makes the transfer end where the source has, or will take, a checkpoint.
// False: this node has one as good.
func (w *kvWay) endAtCheckpoint(b *kvcache.Sequence) bool {
	w.names = b.Checkpoints()
	w.cost = b.Cost
	size := w.kept.BlockTokens
	pos := min(w.Tokens(), engine.PromptCheckpoint(len(b.Prompt), size))
	if !w.fetch.Made {
		pos = w.transfers.fleet.Router.Checkpoint(w.fetch.From, w.names, w.Tokens()/size)
	}
	w.fetch.Blocks, w.tail = pos/size-w.fetch.First, pos%size
	for i := range w.others { // they help with the rows only
		w.others[i].Blocks = min(w.others[i].Blocks, w.fetch.Blocks)
	}
	local, _ := b.Cached()
	return pos > local
}

// Tokens is how many tokens of the prompt will be there when everything came.
func (w *kvWay) Tokens() int {
	return (w.fetch.First+w.fetch.Blocks)*w.kept.BlockTokens + w.tail
}

// prefilled notes whether a node has computed a prompt: one that refuses is not asked each
// time. It may answer nevertheless.
func (w *kvWay) prefilled(err *xfer.PullError) {
	switch {
	case err == nil:
		w.transfers.fleet.Router.RecordSuccess(w.fetch.From, w.model.PrefillKey())
	case err.Outcome == xfer.PullRefused || err.Outcome == xfer.PullMismatch:
		w.transfers.fleet.Router.RecordFailure(w.fetch.From, w.model.PrefillKey())
	}
}

// named are ways with the names of nodes.
func (tr *Transfers) named(ways []scheduler.Way) []event.KVWay {
	out := make([]event.KVWay, len(ways))
	for i, w := range ways {
		out[i] = event.KVWay{Kind: string(w.Kind), Seconds: w.Ms / 1000}
		if w.From != "" {
			out[i].From = tr.fleet.Name(w.From)
		}
	}
	return out
}

// Prefills implements kvcache.Remote.
func (w *kvWay) Prefills() bool { return w.fetch.Made }

// Describe implements kvcache.Remote.
func (w *kvWay) Describe() (prefill, reason string) {
	if w.fetch.Made {
		prefill = w.transfers.fleet.Name(w.fetch.From)
	}
	return prefill, w.reason
}

// Close implements kvcache.Remote.
func (w *kvWay) Close() {
	if w.prefill != nil {
		w.prefill.cancel(nil)
	} else if w.fetch.Made {
		w.transfers.fleet.Router.Release(w.reserved)
	}
}

// OpenSequence connects a request with the prefix cache and decides where the rest of its
// prompt's KV comes from; nil if the model has no prefix cache. mayAsk allows remote prefill.
func (tr *Transfers) OpenSequence(ctx context.Context, m reports.Target, loaded *runner.Model, r *engine.Request, mayAsk bool) *kvcache.Sequence {
	b := loaded.Cache.Load().OpenSequence(r.Salt, slices.Concat(r.Tokens, r.Generated), kvcache.Retention(r.NoDiskCache), tr.env.Go)
	if b == nil {
		return nil
	}
	b.ToolStep, b.Background = r.ToolStep, r.Background
	rates := tr.bench.Rates(m.Model, loaded.Engine.Stats())
	b.Cost = kvcache.EstimatePrefill(rates.PrefillMs, rates.PrefillDoubles)
	control := trial.Of(ctx)
	if control != nil {
		beginTrial(control, b, r)
	}
	b.OfferUnchecked()
	r.Blocks = b
	r.Kept, _ = b.Cached()
	if remote := tr.chooseWay(m, loaded, r, b, mayAsk, control); remote != nil {
		b.Remote, remote.priority = remote, r.Priority
		r.Kept = max(r.Kept, remote.Tokens())
	}
	return b
}
