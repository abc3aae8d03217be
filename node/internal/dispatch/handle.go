package dispatch

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

// Handle is the hold of a request on its model: on the engine if that is loaded here,
// else on the vocabulary only, until the engine is wanted.
//
// To rule out deadlock between nodes, the engine is held only by the request's running
// sequences, which finish whatever other nodes do (see ChoiceGroup), and by the pin, which
// is dropped before the request waits for another node.
type Handle struct {
	dispatcher *Dispatcher
	model      reports.Target
	// Prompt is that of the engine if vocab is nil. Its vocabulary is there until the
	// prompts are placed, the rest for as long as it is wanted.
	Prompt *prompt.Model
	vocab  *runner.Vocab

	// KeepAlive is how long the model stays loaded afterwards; nil: as configured.
	KeepAlive *time.Duration

	need int // the context that the request should get; see Require

	// Requires are the capabilities that a node must have; see requires.
	Requires []string
	prefers  []string // see prefers
	trial    bool     // the request is a trial that must run on this node

	// The hold taken by engine. It belongs to the request's own goroutine.
	pinned *runner.Model
	pin    func() // releases it

	own    sharedLease
	shared *sharedLease // replaces own for a choice forwarded by another node
}

// use begins to use a model. Where another node may answer, this one neither loads
// the model nor queues for its engine before it was chosen.
func (dp *Dispatcher) use(ctx context.Context, m reports.Target) (*Handle, error) {
	if !m.Local && !dp.othersServe(m) {
		if _, split := dp.head(m); !split {
			if err := dp.fleet.OnlyPaused(m); err != nil {
				return nil, err
			}
		}
	}
	if !m.Local || dp.runner.Pool.Suspended() != nil || !dp.availableNow(m) && dp.othersServe(m) {
		return dp.useVocab(ctx, m)
	}
	u := &Handle{dispatcher: dp, model: m}
	loaded, err := u.engine(ctx)
	if err != nil && ctx.Err() == nil && rpc.Retryable(err) && dp.othersServe(m) { // it was unloaded meanwhile
		return dp.useVocab(ctx, m)
	} else if err != nil {
		return nil, err
	}
	return u.reading(&loaded.Prompt)
}

// reading completes a Handle with its reader, or releases it on error.
func (u *Handle) reading(r *prompt.Model) (*Handle, error) {
	var err error
	if u.Prompt, err = u.dispatcher.library.WithTemplate(r, u.model); err != nil {
		u.Release(nil)
		return nil, err
	}
	return u, nil
}

// Acquire returns the Handle of a generation request. It loads no model for one that is
// probably refused, or that may need a longer context than a load would choose by itself.
func (dp *Dispatcher) Acquire(ctx context.Context, m reports.Target, r *contract.Request) (*Handle, error) {
	if m.Local && !dp.availableNow(m) {
		bytes, offer := prompt.TotalBytes(prompt.RequestTexts(r)), dp.runner.Layouts.Offer(m.Model)
		need := runner.ContextNeed(bytes, r.MaxTokens, r.Context) // a token has at least one byte
		// A prompt that may be too long is counted first: after a long load, a stream has sent its status.
		if bytes > min(prompt.LargeRequestBytes, offer.Limit/2) || min(need, offer.Limit) > offer.Context {
			return dp.useVocab(ctx, m)
		}
	}
	return dp.use(ctx, m)
}

// availableNow reports whether the model's engine can probably be leased without waiting.
func (dp *Dispatcher) availableNow(m reports.Target) bool {
	return dp.runner.IsLoaded(m.Name) && dp.runner.Pool.Waiting() == 0
}

// useVocab begins to use a model without its engine.
func (dp *Dispatcher) useVocab(ctx context.Context, m reports.Target) (*Handle, error) {
	vocab, err := dp.runner.Vocabs.Open(ctx, m)
	if err != nil {
		return nil, err
	}
	u := &Handle{dispatcher: dp, model: m, vocab: vocab}
	return u.reading(&vocab.Prompt)
}

// lease is the request's lease on this node's engine.
func (u *Handle) lease() *sharedLease {
	return cmp.Or(u.shared, &u.own)
}

// Require sets the context that the request should get, before any choice is admitted. An
// engine that has to be reloaded for it is released.
func (u *Handle) Require(need int) {
	u.need = need
	if u.pinned != nil && u.dispatcher.runner.MustReload(u.model.Model, u.pinned, need) {
		u.unpin()
	}
}

// needFor is the context for one sequence. By a failover it may have outgrown the request's.
func (u *Handle) needFor(r engine.Request) int {
	if length := len(r.Tokens) + len(r.Generated); len(r.Generated) > 0 && length >= u.need {
		return runner.ContextNeed(length, 0, 0)
	}
	return u.need
}

// hold returns this node's engine, loaded if need be, and an idempotent release function.
func (u *Handle) hold(ctx context.Context, need int) (*runner.Model, func(), error) {
	shared := u.lease()
	if need > u.need { // the engine that the other choices hold may be too small
		shared = &sharedLease{}
	}
	e, err := shared.hold(ctx, func() (*engine.Lease, error) {
		return u.dispatcher.leaseAwake(ctx, u.model, need)
	})
	if err != nil {
		return nil, nil, err
	}
	return u.dispatcher.runner.Loaded(e), sync.OnceFunc(func() { shared.release(u.KeepAlive) }), nil
}

// engine is the engine of this node, loaded if need be and pinned until unpin or Release.
func (u *Handle) engine(ctx context.Context) (*runner.Model, error) {
	loaded, release, err := u.hold(ctx, u.need)
	if err != nil {
		return nil, err
	}
	u.unpin()
	u.pinned, u.pin = loaded, release
	return loaded, nil
}

// unpin leaves the engine to the request's running sequences, if there are any.
func (u *Handle) unpin() {
	if u.pin != nil {
		u.pin()
		u.pinned, u.pin = nil, nil
	}
}

// discount says that other nodes do a share of the request. Demand decides which copy of a model is
// evicted, so one that only tokenizes or assists must not look like one that answers.
func (u *Handle) discount(share float64) {
	if u.pinned != nil {
		u.lease().discount(share)
	}
}

// MaxContext is how many tokens a request may have: as many as the node with the most takes.
func (u *Handle) MaxContext() int {
	others := u.dispatcher.fleet.MaxContext(u.model)
	if u.model.Local {
		return max(u.dispatcher.runner.Layouts.Offer(u.model.Model).Limit, others)
	}
	return cmp.Or(others, contract.MaxPromptTokens) // with no node left, placement says so
}

// SlowContextWarning is "" unless every node would need a slower layout for the request's context.
func (u *Handle) SlowContextWarning() string {
	fast := u.dispatcher.fleet.FastContext(u.model)
	if u.model.Local {
		offer := u.dispatcher.runner.Layouts.Offer(u.model.Model)
		fast = max(fast, cmp.Or(offer.Fast.Context, offer.Limit))
	}
	if fast == 0 || min(u.need, u.MaxContext()) <= fast {
		return ""
	}
	return fmt.Sprintf("this request needs a context of %d tokens, and the model runs at full speed only up to %d; shorten it, or start the node with --kv-type q8_0", u.need, fast)
}

// LoadTime is how long the request waited for the model to be loaded.
func (u *Handle) LoadTime() time.Duration { return u.lease().loadTime() }

// Release ends the use, after its sequences; KeepAlive is how long a pinned engine stays.
func (u *Handle) Release(keepAlive *time.Duration) {
	u.KeepAlive = keepAlive
	u.unpin()
	if u.vocab != nil {
		u.dispatcher.runner.Vocabs.Release(u.vocab)
		u.vocab = nil
	}
}

// LoadOnly loads a model without asking it anything; with a KeepAlive of 0 it unloads
// it.
func (dp *Dispatcher) LoadOnly(ctx context.Context, m reports.Target, r *contract.Request) error {
	keepAlive, need := r.KeepAlive, r.Context
	unload := keepAlive != nil && *keepAlive == 0
	if own, err := dp.store.Resolve(r.Model); unload && err == nil && own.Digest != m.Digest { // a peer's file has its name
		if err := dp.loadHere(ctx, reports.Target{Model: own, Local: true}, keepAlive, need); err != nil || r.LocalOnly {
			return err
		}
	}
	if unload {
		return dp.load(ctx, m, r, true)
	}
	return dp.withStages(ctx, m, func() error { return dp.load(ctx, m, r, false) })
}

// load is LoadOnly on the node that should do it.
func (dp *Dispatcher) load(ctx context.Context, m reports.Target, r *contract.Request, unload bool) error {
	keepAlive, need := r.KeepAlive, r.Context
	if head, split := dp.head(m); !m.Local || split && string(head) != dp.env.ID {
		return dp.loadThere(ctx, m, keepAlive, need)
	}
	if !unload && !r.LocalOnly && dp.betterElsewhere(m) && dp.loadThere(ctx, m, keepAlive, need) == nil {
		return nil
	}
	return dp.loadHere(ctx, m, keepAlive, need)
}

// betterElsewhere reports whether a load that was asked of this node would evict a model in use
// or be refused, and the scheduler prefers another node.
func (dp *Dispatcher) betterElsewhere(m reports.Target) bool {
	if dp.runner.Pool.Suspended() == nil && !dp.fleet.Router.EvictsWanted(m) {
		return false
	}
	d, load, err := dp.fleet.Router.Place(m, "", nil, 0, 0, nil, true)
	if err != nil {
		return false
	}
	dp.fleet.Router.Release(load)
	return string(d.Node) != dp.env.ID
}

func (dp *Dispatcher) loadHere(ctx context.Context, m reports.Target, keepAlive *time.Duration, need int) error {
	if keepAlive != nil && *keepAlive == 0 {
		return dp.runner.Unload(ctx, m.Name)
	}
	lease, err := dp.leaseAwake(ctx, m, need)
	if err != nil {
		return err
	}
	lease.Release(keepAlive)
	return nil
}
