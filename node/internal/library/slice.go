package library

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"tandem/node/internal/catalog"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/node/models/slice"
)

// Slice returns layers [from, to) of a model as a pipeline stage. Unless they are stored already,
// it copies them from the local model or from the peers that have it. progress may be nil.
func (cp *Copier) Slice(ctx context.Context, m reports.Target, part slice.Part, progress func(models.Progress)) (slice.Stage, error) {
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
		cp.removeSlices("", replaced.(string))
	}
	local, isLocal := cp.runner.ByDigest(m.Digest)
	if isLocal {
		_, err := cp.store.Watch(ctx, local)
		isLocal = err == nil // else peers may have the right file
	}
	if isLocal && part.Sparse {
		return slice.Stage{Path: local.Path, Adapters: local.Adapters(), From: part.From, To: part.To, Sparse: true}, nil
	}
	if stage, ok := cp.store.StoredPart(m.Digest, part); ok {
		return stage, nil
	}
	if isLocal {
		d := local.Definition()
		return cp.store.SlicePart(ctx, peerModel(reports.Target{Model: local}, &d), cp.sources(m), part, progress)
	}
	d, err := cp.definition(ctx, m)
	if err != nil {
		return slice.Stage{}, err
	}
	return cp.store.SlicePart(ctx, peerModel(m, d), cp.sources(m), part, progress)
}

// SliceMTP returns the path of a model's separate prediction head, which it copies from peers if necessary.
func (cp *Copier) SliceMTP(ctx context.Context, m reports.Target, head models.Part, progress func(models.Progress)) (string, error) {
	return cp.store.SliceMTP(ctx, peerModel(m, nil), head, cp.sources(m), progress)
}

// SliceAhead fetches slices of a model that only peers have, for as long as this node's slices and
// replicas together stay within --replica-disk.
func (cp *Copier) SliceAhead(ctx context.Context, m reports.Target, parts []slice.Part) error {
	room, err := cp.replicaRoom(ctx)
	if err != nil {
		return err
	}
	d, err := cp.definition(ctx, m)
	if err != nil {
		return err
	}
	return cp.store.SliceAhead(ctx, peerModel(m, d), cp.sources(m), parts, room)
}

// removeSlices deletes the slices of files that were deleted or replaced, unless a node, present or not,
// has such a file under a name other than deleted, which may be "".
func (cp *Copier) removeSlices(deleted string, digests ...string) {
	for _, digest := range digests {
		if !slices.ContainsFunc(cp.fleet.Catalog.HeldAs(digest), func(c catalog.Listing) bool { return !catalog.SameName(c.Name, deleted) }) {
			cp.store.RemoveSlices(digest)
		}
	}
}

// splitByOthers is the default model of the nodes that this one joins, if it is too large for
// this node's GPUs, or its RAM if it has none, and they run it as a pipeline.
func (cp *Copier) splitByOthers(ctx context.Context) string {
	m, _ := cp.fleet.DefaultModel(math.MaxInt64)
	host, gpu := cp.runner.Layouts.Capacity()
	need := max(m.Size+m.Size/8, m.Memory) // with KV and buffers
	if cp.env.Config.Stages == 1 || need <= cmp.Or(gpu, host) || cp.library.awaitDigest(ctx, m.Name) != nil {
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
