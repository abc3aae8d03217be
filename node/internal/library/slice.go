package library

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/node/models/slice"
)

// Slice returns layers [from, to) of a model as a pipeline stage. Unless they are stored already,
// it copies them from the local model or from the peers that have it. progress may be nil.
func (l *Library) Slice(ctx context.Context, m runner.Target, from, to int, progress func(models.Progress)) (slice.Stage, error) {
	if m.Digest == "" {
		if !m.Local {
			return slice.Stage{}, unreadElsewhere(m.Name)
		}
		digest, err := l.store.Digest(ctx, m.Name)
		if err != nil {
			return slice.Stage{}, err
		}
		m.Digest = digest
	}
	if stage, ok := l.store.StoredSlice(m.Digest, from, to); ok {
		return stage, nil
	}
	if local, ok := l.runner.ByDigest(m.Digest); ok {
		d := local.Definition()
		return l.store.Slice(ctx, peerModel(runner.Target{Model: local}, &d), l.sources(m), from, to, progress)
	}
	d, err := l.definition(ctx, m)
	if err != nil {
		return slice.Stage{}, err
	}
	return l.store.Slice(ctx, peerModel(m, d), l.sources(m), from, to, progress)
}

// splitByOthers is the default model of the nodes that this one joins, if it is too large for
// this node's GPUs, or its RAM if it has none, and they run it as a pipeline.
func (l *Library) splitByOthers(ctx context.Context) string {
	m, _ := l.fleet.DefaultModel(math.MaxInt64)
	host, gpu := l.runner.Capacity()
	need := max(m.Size+m.Size/8, m.Memory) // with KV and buffers
	if l.env.Config.Stages == 1 || slice.Supports(m.Family) != nil || need <= cmp.Or(gpu, host) || l.awaitDigest(ctx, m.Name) != nil {
		return ""
	}
	target, _ := l.fleet.Find(m.Name, false)
	ctx, cancel := context.WithTimeout(ctx, joinPatience)
	defer cancel()
	for undecided := true; undecided && ctx.Err() == nil; { // a holder may split it only because this node has joined
		holders, peers := l.fleet.Holders(target), l.fleet.Snapshot()
		undecided = len(holders) == 0
		for _, id := range holders {
			switch r := peers[id].Load.Stages; {
			case r == nil:
			case slices.Contains(r.Splits, target.Digest):
				return m.Name
			case need > cmp.Or(r.GPUBytes, r.HostBytes):
				undecided = true
			}
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return ""
}
