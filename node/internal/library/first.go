package library

// This file keeps the nodes without --model on one default model. The first node that has loaded a real
// one records it in the Raft state, and the others follow that record, or the owner's DefaultSetting.

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/engines"
	"tandem/node/internal/jobs"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// nominee is this node's default model, once it may become the cluster's.
type nominee struct {
	name string
	// fresh is set if it has replaced a starter or a deleted model, and not if the node started with it.
	fresh bool
}

// defaultJob is one step towards the cluster's default model.
type defaultJob struct {
	action, model string
	engine        string // the stock engine's directory, so that a copy is tried again as soon as one is installed
}

// firstModel is the value of quorum.FirstModel; "" on a node with --model, which overrides it.
func (pv *Provider) firstModel() string {
	if len(pv.env.Config.Models) > 0 || pv.env.Config.OnlyUpstreams() {
		return ""
	}
	name, _ := pv.first.Load().(string)
	return name
}

// clusterDefaults are the names that take the place of the node's own default, best first. Each may be "".
func (pv *Provider) clusterDefaults() []string {
	return []string{pv.runner.Readiness.Chosen(), pv.firstModel()}
}

// ClusterDefault is the first of those that this node or a serving peer has; "" if there is none.
func (pv *Provider) ClusterDefault() string {
	for _, name := range pv.clusterDefaults() {
		if name == "" {
			continue
		}
		if _, err := pv.store.Resolve(name); err == nil || len(pv.fleet.Catalog.ServingName(name)) > 0 {
			return name
		}
	}
	return ""
}

// exists reports whether any node has a model, even one that is away.
func (pv *Provider) exists(name string) bool {
	if name == "" {
		return false
	}
	_, err := pv.store.Resolve(name)
	return !errors.Is(err, models.ErrNotFound) || len(pv.fleet.Catalog.Holders(name)) > 0
}

// remember makes a model the default of the next start, and nominates it for the cluster.
func (pv *Provider) remember(n nominee) {
	if !isStarter(n.name) {
		pv.store.Used(n.name)
		pv.nominee.Store(&n)
	}
}

// defaultJobs is what this node has to do to share the cluster's default model.
func (pv *Provider) defaultJobs() map[defaultJob]jobs.Job {
	own := pv.runner.Readiness.OrDefault("")
	if len(pv.env.Config.Models) > 0 || own == "" || !pv.started.Load() || diskAbsent(pv.store) {
		return nil
	}
	wanted := map[defaultJob]jobs.Job{}
	names := pv.clusterDefaults()
	if i := slices.IndexFunc(names, pv.exists); i >= 0 {
		name := names[i]
		m, err := pv.store.Resolve(name)
		if err == nil && m.Name != own && pv.canServe(m) {
			return map[defaultJob]jobs.Job{{action: "load", model: name}: {Run: func(ctx context.Context) error { return pv.adopt(ctx, m) }}}
		}
		if t, listed := pv.fleet.Catalog.Find(name); errors.Is(err, models.ErrNotFound) && listed && pv.wouldUse(t) {
			job := defaultJob{action: "copy", model: name, engine: engines.StockDir(pv.env.Config)}
			wanted[job] = jobs.Job{Cancel: true, Run: func(ctx context.Context) error { return pv.copyDefault(ctx, t) }}
		}
	}
	switch {
	case !pv.fleet.HeardPeers(): // a model that seems deleted may be theirs
	case !pv.exists(own):
		wanted[defaultJob{action: "replace", model: own}] = jobs.Job{Run: pv.replaceDeleted}
	case pv.mayRecord(own):
		wanted[defaultJob{action: "record", model: own}] = jobs.Job{Run: func(ctx context.Context) error { return pv.record(ctx, own) }}
	}
	return wanted
}

// mayRecord reports whether this node's default model should become the cluster's now.
func (pv *Provider) mayRecord(own string) bool {
	n := pv.nominee.Load()
	if n == nil || n.name != own || pv.exists(pv.firstModel()) {
		return false
	}
	if !pv.mesh.IsOpen() || pv.mesh.AwaitsCode() || !pv.mesh.Quorum.Status().HasQuorum {
		return false
	}
	// Nodes that come from an older release with different defaults keep them, and an absent one may have another.
	rivals := pv.fleet.Catalog.Listings(func(l catalog.Listing) bool {
		return l.Default && !isStarter(l.Name) && !catalog.SameName(l.Name, own)
	})
	return n.fresh || len(rivals)+len(pv.fleet.Catalog.Absent()) == 0
}

// record commits the cluster's first model. If two nodes do so at once, both follow the later change.
func (pv *Provider) record(ctx context.Context, name string) error {
	err := pv.library.commit(ctx, []quorum.Change{{Set: map[string]string{quorum.FirstModel: name}}})
	if err == nil {
		pv.nominee.Store(&nominee{name: name}) // so that it does not prevail in a cluster that this node joins
	}
	return err
}

// wouldUse reports whether this node would run the whole of a peer's model, and can copy it without waking anybody.
func (pv *Provider) wouldUse(t reports.Target) bool {
	if t.Digest == "" || pv.env.Config.ReplicaDisk == 0 || slices.Contains(pv.fleet.Catalog.Removed(), t.Digest) {
		return false
	}
	if _, here := pv.runner.ByDigest(t.Digest); here || len(pv.fleet.Catalog.FileHolders(t.Digest)) == 0 {
		return false
	}
	host, gpu := pv.runner.Layouts.Capacity()
	room := host + gpu
	for _, peer := range pv.fleet.Connected() {
		if stages := peer.Load.Stages; stages != nil && slices.Contains(stages.Splits, t.Digest) {
			room = cmp.Or(gpu, host) // otherwise it does more as a stage, which fetches only its layers
		}
	}
	return t.Size+t.Size/8 <= room // with KV and buffers
}

// copyDefault makes a replica, so that the copy goes when the owner deletes the original.
func (pv *Provider) copyDefault(ctx context.Context, t reports.Target) error {
	room, err := pv.library.Copier.replicaRoom(ctx)
	if err != nil {
		return err
	}
	if t.Size > room-pv.store.SliceBytes() {
		return errors.New("a copy would exceed --replica-disk, so other nodes answer; `tandem pull` copies it anyway")
	}
	if pv.servesStarter() && pv.defaultNeedsEngine(ctx, t) { // beside models of its own, the engine is the owner's choice
		return pv.installForDefault(ctx, t.Name) // a new engine makes a new job, which copies
	}
	pv.env.Log.Info("copying the cluster's default model; --replica-disk 0 prevents that", "model", t.Name)
	return pv.library.Copier.Replicate(ctx, t.Name, t.Digest)
}

// adopt makes the cluster's default model this node's own. It is loaded ahead only in place of a
// starter, because it could evict a model that is in use.
func (pv *Provider) adopt(ctx context.Context, m models.Model) error {
	if pv.servesStarter() {
		if err := pv.warm(ctx, m.Name); err != nil {
			return err
		}
	}
	pv.runner.Readiness.SetDefault(m.Name)
	pv.remember(nominee{name: m.Name})
	pv.reportChanged()
	return nil
}

// replaceDeleted chooses another local model after the default one was deleted on all nodes.
func (pv *Provider) replaceDeleted(ctx context.Context) error {
	m, ok := pv.store.Default(ctx, pv.betterThanStarter)
	if !ok {
		m, _ = pv.store.Default(ctx, pv.runner.Layouts.Fits)
	}
	name := cmp.Or(m.Name, builtin.Name)
	pv.env.Log.Info("the default model was deleted, and another takes its place", "model", name)
	pv.runner.Readiness.SetDefault(name)
	pv.remember(nominee{name: name, fresh: true})
	pv.reportChanged()
	return nil
}
