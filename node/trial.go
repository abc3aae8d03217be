package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"time"

	"tandem/internal/trial"
	"tandem/node/api"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

// trialStoreTime bounds the wait for a trial's blocks to reach the store and the disk.
const trialStoreTime = 30 * time.Second

// trials implements trial.Runner on the ordinary request path.
type trials struct{ *Node }

func (t trials) Info(ctx context.Context, name string) (trial.Info, error) {
	if name == "" {
		return trial.Info{Model: t.runner.Readiness.OrDefault(name)}, nil
	}
	model, err := t.library.Names.ResolveForRequest(ctx, name)
	if err != nil {
		return trial.Info{}, rpc.Refusal(name, err)
	}
	info := trial.Info{Model: model.Name}
	if m, err := t.store.Resolve(model.Name); err == nil {
		loaded, _ := t.runner.Pool.Find(runner.GenerateSpec(m))
		info.LoadedAs = loaded.Name
	}
	for _, root := range t.fleet.Router.Roots(model, trial.Tenant) {
		info.Roots = append(info.Roots, root.String())
	}
	return info, nil
}

func (t trials) Run(ctx context.Context, r trial.Request, output func(float64) error) (trial.Result, error) {
	t.env.Running.Add(1)
	defer t.env.Running.Add(-1)
	control := &trial.Control{Request: r}
	if err := t.prepare(ctx, control); err != nil {
		return trial.Result{}, rpc.Refusal(r.Model, err)
	}
	if r.Source != trial.Routed {
		ctx = trial.With(ctx, control)
	}
	greedy := contract.Sampling{TopP: 1, TypicalP: 1, RepeatPenalty: 1, TopLogprobs: -1, IgnoreEOS: true}
	sink := &trialSink{start: time.Now(), output: output}
	result, err := t.generate(ctx, &api.Request{ID: trial.LabelPrefix + rand.Text(), Model: r.Model, Tenant: trial.Tenant, N: 1,
		Prompts: []contract.Prompt{{Tokens: r.Prompt}}, MaxTokens: r.Generate, Context: r.Context, Sampling: greedy, NoDiskCache: !r.DiskCache}, sink)
	if err != nil {
		return trial.Result{}, err
	}
	if r.Isolated && control.Stored != nil {
		t.awaitStored(ctx, control.Stored)
	}
	return trial.Result{TTFT: (sink.first - result.Load).Seconds(), Node: sink.accepted.Node, Prefill: sink.accepted.Prefill,
		CachedTokens: result.CachedTokens, KV: control.Record(func(*trial.KV) {})}, nil
}

// prepare refuses a trial that this node cannot run, and empties RAM for one from disk.
func (t trials) prepare(ctx context.Context, c *trial.Control) error {
	model, err := t.library.Names.ResolveForRequest(ctx, c.Model)
	switch {
	case err != nil:
		return err
	case t.Pipeline(model.Digest) != nil:
		return contract.BadRequest("model", "%s is split across nodes, so its KV never moves between them; choose a model that fits one node", model.Name)
	case !model.Local && c.Source != trial.Routed:
		return contract.BadRequest("model", "it does not have the current file of %s", model.Name)
	case c.From != "" && !slices.Contains(t.peerIDs(), c.From):
		return contract.BadRequest("from", "from: is not the id of another node of this cluster")
	case c.Source != trial.Disk || t.cache == nil:
		return nil
	}
	uncached, err := t.cache.Store.Demote(ctx, t.fleet.Router.Roots(model, trial.Tenant))
	c.Record(func(kv *trial.KV) { kv.PageCache = !uncached })
	return err
}

func (t trials) peerIDs() (ids []string) {
	for id := range t.fleet.Snapshot() {
		if string(id) != t.env.ID {
			ids = append(ids, string(id))
		}
	}
	return ids
}

// awaitStored keeps a trial's writes out of the next one, which reports any blocks that are missing.
func (t trials) awaitStored(ctx context.Context, exported <-chan struct{}) {
	ctx, cancel := context.WithTimeout(ctx, trialStoreTime)
	defer cancel()
	select {
	case <-exported:
		_ = t.cache.Store.Flush(ctx)
	case <-ctx.Done():
	}
}

// trialSink times the outputs of a trial.
type trialSink struct {
	start    time.Time
	output   func(seconds float64) error
	accepted api.Accepted
	first    time.Duration
}

func (s *trialSink) Accepted(a api.Accepted) { s.accepted = a }

func (s *trialSink) Delta(int, api.Delta) error {
	elapsed := time.Since(s.start)
	s.first = cmp.Or(s.first, elapsed)
	return s.output(elapsed.Seconds())
}

// Finish dates the first token if it had no text.
func (s *trialSink) Finish(int, api.Finish) error {
	s.first = cmp.Or(s.first, time.Since(s.start))
	return nil
}
