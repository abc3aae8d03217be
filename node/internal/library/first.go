package library

// This file keeps the nodes without --model on one default model. The first node that has loaded a real
// one records it in the Raft state, and the others follow that record, or the owner's DefaultSetting.

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/engines"
	"tandem/node/internal/jobs"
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

// standsIn reports whether a model is served only because the recorded default, which is still on this
// node, cannot be used for now.
func (pv *Provider) standsIn(name string) bool {
	recorded := pv.fleet.Catalog.OwnDefault()
	if recorded == "" || catalog.SameName(recorded, name) || len(pv.env.Config.Models) > 0 {
		return false
	}
	if slices.ContainsFunc(pv.clusterDefaults(), func(chosen string) bool { return chosen != "" && catalog.SameName(chosen, name) }) {
		return false
	}
	_, err := pv.store.Resolve(recorded)
	return !errors.Is(err, models.ErrNotFound)
}

// remember makes a model the default of the next start, and nominates it for the cluster.
func (pv *Provider) remember(n nominee) {
	if !isStarter(n.name) {
		pv.setOwnDefault(n.name)
		pv.nominee.Store(&n)
	}
}

// setOwnDefault records the default of the next start. The store's copy is for older releases, and for
// commands that run without a node.
func (pv *Provider) setOwnDefault(name string) {
	pv.fleet.Catalog.SetOwnDefault(name)
	pv.store.Used(name)
}

// unrecordedDefault chooses among the local models, if none that is recorded is here. Releases up to
// 0.6.0 have stored the model that was used last, which is no choice of the owner's, and neither is a
// copy that the cluster made. So the first one that was pulled takes the place of those.
func (pv *Provider) unrecordedDefault(ctx context.Context) (models.Model, bool) {
	fits := pv.runner.Layouts.Fits
	m, ok := pv.store.Default(ctx, func(m models.Model) bool { return !m.Replica && fits(m) })
	if !ok {
		return pv.store.Default(ctx, fits)
	}
	if m.Source == models.Own && !isStarter(m.Name) {
		if first, ok := pv.firstPulled(ctx, fits); ok {
			return first, true
		}
	}
	return m, true
}

// firstPulled is the chat model that came into the store first, other than a starter or a replica.
func (pv *Provider) firstPulled(ctx context.Context, usable func(models.Model) bool) (models.Model, bool) {
	list, _ := pv.store.List(ctx) // without it, there is none
	list = slices.DeleteFunc(slices.Clone(list), func(m models.Model) bool {
		return m.Source != models.Own || m.Replica || isStarter(m.Name) || !m.Info.CanChat() || !usable(m)
	})
	if len(list) == 0 {
		return models.Model{}, false
	}
	pulled := func(m models.Model) time.Time {
		if m.Requested.IsZero() { // it was pulled on another node
			return m.Modified
		}
		return m.Requested
	}
	return slices.MinFunc(list, func(a, b models.Model) int { return pulled(a).Compare(pulled(b)) }), true
}

// defaultJobs is what this node has to do to share the cluster's default model.
func (pv *Provider) defaultJobs() map[defaultJob]jobs.Job {
	own := pv.runner.Readiness.OrDefault("")
	if len(pv.env.Config.Models) > 0 || own == "" || !pv.started.Load() || diskAbsent(pv.store) {
		return nil
	}
	if pv.servesStarter() { // beside models of its own, the engine is the owner's choice
		if model, ok := pv.awaitsGPUs(); ok {
			equip := func(ctx context.Context) error {
				pv.equipGPUs(ctx, model)
				return nil
			}
			return map[defaultJob]jobs.Job{{action: "equip"}: {Run: equip}}
		}
	}
	wanted := map[defaultJob]jobs.Job{}
	names := pv.clusterDefaults()
	if i := slices.IndexFunc(names, pv.exists); i >= 0 {
		name := names[i]
		m, err := pv.store.Resolve(name)
		if err == nil && m.Name != own && pv.canServe(m) {
			return map[defaultJob]jobs.Job{{action: "load", model: name}: {Run: func(ctx context.Context) error { return pv.adopt(ctx, m) }}}
		}
		if t, listed := pv.fleet.Catalog.Find(name); errors.Is(err, models.ErrNotFound) && listed && pv.wouldCopy(t) {
			job := defaultJob{action: "copy", model: name, engine: engines.StockDir(pv.env.Config)}
			wanted[job] = jobs.Job{Cancel: true, Run: func(ctx context.Context) error { return pv.copyDefault(ctx, t) }}
		}
	} else if pv.standsIn(own) {
		if m, err := pv.store.Resolve(pv.fleet.Catalog.OwnDefault()); err == nil && pv.canServe(m) {
			return map[defaultJob]jobs.Job{{action: "load", model: m.Name}: {Run: func(ctx context.Context) error { return pv.adopt(ctx, m) }}}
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
	if n.fresh {
		return true
	}
	if m, err := pv.store.Resolve(own); err == nil && m.Replica { // this node serves it only for lack of another
		return false
	}
	// Nodes that come from an older release with different defaults keep them, and an absent one may have another.
	isRival := func(name string) bool { return name != "" && !isStarter(name) && !catalog.SameName(name, own) }
	for id, peer := range pv.fleet.Snapshot() {
		if string(id) != pv.env.ID && (peer.Member.Serves() && peer.Reported.IsZero() || isRival(peer.Load.DefaultModel)) {
			return false
		}
	}
	// Older nodes report no record. Their listing of it is missing while the file is being replaced.
	rivals := pv.fleet.Catalog.Listings(func(l catalog.Listing) bool { return l.Default && l.Source != catalog.SourceReplica && isRival(l.Name) })
	return len(rivals)+len(pv.fleet.Catalog.Absent()) == 0
}

// record commits the cluster's first model. If two nodes do so at once, both follow the later change.
func (pv *Provider) record(ctx context.Context, name string) error {
	err := pv.library.commit(ctx, []quorum.Change{{Set: map[string]string{quorum.FirstModel: name}}})
	if err == nil {
		pv.nominee.Store(&nominee{name: name}) // so that it does not prevail in a cluster that this node joins
	}
	return err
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
