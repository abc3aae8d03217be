package alias

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
)

const (
	// watchInterval is how often a request without a response checks that its model is still there.
	watchInterval = 250 * time.Millisecond
	// preloadTimeout is enough for 60 GB from a hard disk.
	preloadTimeout = 10 * time.Minute
)

// Run serves a request for an alias. It makes one attempt after another, until one succeeds or has
// begun its response.
func (as *Aliases) Run(ctx context.Context, name string, begin func(contract.Choice) contract.Attempt) error {
	a, ok := as.find(name)
	if !ok { // it was deleted just now
		return contract.NotFound(name)
	}
	options := as.survey(ctx, a)
	needs := contract.NeedsOf(ctx)
	as.compare(ctx, options, needs)
	q := newQueue(options, needs)
	as.preload(a, options[:q.pending[0]])
	for len(q.pending) > 0 {
		i, choice := q.next()
		w := &watcher{models: as.models, option: options[i], fallbacks: q.fallbacks()}
		if q.hasSubstitute(i) { // else a late wake is better than losing part of the request
			w.limit = a.Wait
		}
		w.waking.Store(w.option.wait.Asleep && len(w.fallbacks) > 0)
		choice.Waking = w.waking.Load
		attempt := begin(choice)
		err := w.run(ctx, attempt)
		if err == nil || ctx.Err() != nil || !attempt.Abandon() {
			return err
		}
		if _, known := errors.AsType[*contract.Error](err); !known {
			as.env.Log.Error("a model of an alias failed", "alias", a.Name, "model", options[i].model, "error", err)
		}
		q.failed(i, choice, err)
	}
	return explain(a, options)
}

// dueToRequest reports whether a model that is available refuses a request for its content.
func dueToRequest(err error) bool {
	if err == nil {
		return false
	}
	status := rpc.AsAPIError("", err).Status
	return status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge
}

// unsupported reports whether an upstream refuses what other models may do.
func unsupported(err error) bool { return rpc.AsAPIError("", err).Code == contract.CodeUnsupported }

// rejecter returns the index of the model whose rejection the client gets, or -1. Of those that
// found the prompt too long it is the largest, since agents shorten theirs to its context.
func rejecter(options []option) int {
	best := slices.IndexFunc(options, func(o option) bool { return dueToRequest(o.err) })
	for i, o := range options {
		if rpc.ExceedsContext(o.err) && (!rpc.ExceedsContext(options[best].err) || o.context > options[best].context) {
			best = i
		}
	}
	return best
}

// explain is the error of a request that no model has served. A rejection keeps its code and its
// first words, by which agents recognize a prompt that is too long.
func explain(a quorum.Alias, options []option) error {
	if i := rejecter(options); i >= 0 {
		e := *rpc.AsAPIError(a.Name, options[i].err)
		if i > 0 {
			e.Message += fmt.Sprintf(" (from %s, a fallback of alias %s; %s)", options[i].model, a.Name, reasons(slices.Concat(options[:i], options[i+1:])))
		}
		return &e
	}
	i := max(slices.IndexFunc(options, func(o option) bool { return rpc.Retryable(o.err) }), 0)
	e := *rpc.AsAPIError(a.Name, options[i].err)
	e.Message = fmt.Sprintf("no model of alias %s can answer: %s", a.Name, reasons(options))
	return &e
}

// preload loads, in the background, the first of the models that a request has passed over because
// it was not loaded. Otherwise a model whose load takes longer than the wait would never return.
// It wakes no node, and evicts no model of the alias.
func (as *Aliases) preload(a quorum.Alias, passed []option) {
	isMember := func(resident string) bool {
		return slices.ContainsFunc(a.Models, func(model string) bool { return catalog.SameName(model, resident) })
	}
	i := slices.IndexFunc(passed, func(o option) bool {
		return o.rank == slow && o.wait.Cold && !o.wait.Asleep && !slices.ContainsFunc(o.wait.Evicts, isMember)
	})
	if i < 0 {
		return
	}
	model := passed[i].model
	if _, running := as.loading.LoadOrStore(model, true); running {
		return
	}
	as.env.Go(func() {
		defer as.loading.Delete(model)
		ctx, cancel := context.WithTimeout(as.env.Stopping, preloadTimeout)
		defer cancel()
		if err := as.models.Load(ctx, model); err != nil && !errors.Is(err, context.Canceled) {
			as.env.Log.Warn("cannot load the preferred model of an alias", "alias", a.Name, "model", model, "error", err)
		}
	})
}

// watcher ends an attempt whose model becomes unavailable before the response has begun. Without
// it, the request would wait for the node to return, or keep a paused node busy.
type watcher struct {
	models    Models
	option    option
	limit     time.Duration
	fallbacks []string // the models that have not been tried
	waking    atomic.Bool
}

func (w *watcher) run(ctx context.Context, attempt contract.Attempt) error {
	if len(w.fallbacks) == 0 {
		return attempt.Run(ctx)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var watching sync.WaitGroup
	var lost error
	watching.Go(func() {
		if why := w.watch(ctx, attempt); why != "" && attempt.Abandon() {
			lost = contract.Busy(http.StatusServiceUnavailable, time.Second, "%s", why)
			cancel()
		}
	})
	err := attempt.Run(ctx)
	cancel()
	watching.Wait()
	return cmp.Or(lost, err)
}

// watch returns why another model should take over, or "" once none can.
func (w *watcher) watch(ctx context.Context, attempt contract.Attempt) string {
	began, last := time.Now(), w.option.wait
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-attempt.Final():
			return ""
		case <-ctx.Done():
			return ""
		}
		now := w.look(ctx, w.option.model)
		if !now.wait.Asleep {
			w.waking.Store(false)
			last = now.wait
		}
		fellSilent := now.wait.Asleep && !last.Asleep && now.wait.Node == last.Node // a node that may sleep is presumed to
		overdue := w.waking.Load() && w.limit > 0 && time.Since(began) > max(w.limit, w.option.wait.Time)
		var why string
		switch {
		case now.rank == unavailable:
			why = now.why
		case fellSilent:
			why = now.wait.Node + " has stopped responding"
		case overdue:
			why = fmt.Sprintf("%s has not woken within %s", now.wait.Node, w.limit)
		}
		hasFallback := func() bool {
			return slices.ContainsFunc(w.fallbacks, func(model string) bool { return w.look(ctx, model).rank != unavailable })
		}
		if why != "" && hasFallback() {
			return why
		}
	}
}

func (w *watcher) look(ctx context.Context, model string) option {
	wait, err := w.models.Wait(ctx, model)
	return judge(model, wait, err, 0)
}
