package library

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"tandem/node/internal/catalog"
	"tandem/node/internal/runner"
	"tandem/node/models"
	"tandem/node/models/slice"
)

// Slice returns layers [from, to) of a model as a pipeline stage. Unless they are stored already,
// it copies them from the local model or from the peers that have it. progress may be nil.
func (cp *Copier) Slice(ctx context.Context, m runner.Target, part slice.Part, progress func(models.Progress)) (slice.Stage, error) {
	if m.Digest == "" {
		if !m.Local {
			return slice.Stage{}, unreadElsewhere(m.Name)
		}
		digest, err := cp.store.Digest(ctx, m.Name)
		if err != nil {
			return slice.Stage{}, err
		}
		m.Digest = digest
	}
	if replaced, ok := cp.sliced.Swap(m.Name, m.Digest); ok && replaced != m.Digest {
		cp.removeOrphanSlices(ctx, "", replaced.(string))
	}
	if stage, ok := cp.store.StoredPart(m.Digest, part); ok {
		return stage, nil
	}
	if local, ok := cp.runner.ByDigest(m.Digest); ok {
		d := local.Definition()
		return cp.store.SlicePart(ctx, peerModel(runner.Target{Model: local}, &d), cp.sources(m), part, progress)
	}
	d, err := cp.definition(ctx, m)
	if err != nil {
		return slice.Stage{}, err
	}
	return cp.store.SlicePart(ctx, peerModel(m, d), cp.sources(m), part, progress)
}

// SliceAhead fetches slices of a model that only peers have, for as long as this node's slices and
// replicas together stay within --replica-disk.
func (cp *Copier) SliceAhead(ctx context.Context, m runner.Target, parts []slice.Part) error {
	local, err := cp.store.List(ctx)
	if err != nil {
		return err
	}
	var replicas int64
	for _, m := range local {
		if m.Replica {
			replicas += m.Size
		}
	}
	budget := cp.env.Config.ReplicaDisk
	if budget < 0 {
		budget = (cp.store.FreeBytes() + replicas + cp.store.SliceBytes()) / 4
	}
	d, err := cp.definition(ctx, m)
	if err != nil {
		return err
	}
	return cp.store.SliceAhead(ctx, peerModel(m, d), cp.sources(m), parts, budget-replicas)
}

// removeOrphanSlices deletes the slices of those digests that no node lists, unless as deleted,
// a name that is being deleted everywhere.
func (cp *Copier) removeOrphanSlices(ctx context.Context, deleted string, digests ...string) {
	local, err := cp.store.List(ctx)
	if err != nil {
		return
	}
	for _, digest := range digests {
		listed := cp.fleet.Catalog.Listings(func(c catalog.Listing) bool {
			return c.Digest == digest && !catalog.SameName(c.Name, deleted)
		})
		if len(listed) == 0 && !slices.ContainsFunc(local, func(m models.Model) bool { return m.Digest == digest }) {
			cp.store.RemoveSlices(digest)
		}
	}
}

// dropHere is this node's part of Withdraw. A stage has slices of the model, but not its name.
func (l *Library) dropHere(ctx context.Context, name string) error {
	err := l.deleteHere(ctx, name)
	if err == nil || notHere(err) {
		l.Copier.removeOrphanSlices(ctx, name, l.store.SlicedDigests()...)
	}
	return err
}

// splitByOthers is the default model of the nodes that this one joins, if it is too large for
// this node's GPUs, or its RAM if it has none, and they run it as a pipeline.
func (cp *Copier) splitByOthers(ctx context.Context) string {
	m, _ := cp.fleet.DefaultModel(math.MaxInt64)
	host, gpu := cp.runner.Layouts.Capacity()
	need := max(m.Size+m.Size/8, m.Memory) // with KV and buffers
	if cp.env.Config.Stages == 1 || slice.Supports(m.Family) != nil || need <= cmp.Or(gpu, host) || cp.library.awaitDigest(ctx, m.Name) != nil {
		return ""
	}
	target, _ := cp.fleet.Catalog.Find(m.Name)
	ctx, cancel := context.WithTimeout(ctx, joinPatience)
	defer cancel()
	for undecided := true; undecided && ctx.Err() == nil; { // a holder may split it only because this node has joined
		holders, peers := cp.fleet.Holders(target), cp.fleet.Snapshot()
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
