// Package fleet tracks the models, load and cached blocks of all nodes. It exchanges reports
// with peers and asks the scheduler for placements; the prefix match, the decision and its
// reservation happen under one lock.
package fleet

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/internal/presence"
	"tandem/internal/routing"
	"tandem/node/internal/catalog"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/wake"
	"tandem/scheduler"
)

// Fleet is this node's view of all nodes; it is empty while the mesh is not open. For each node
// one goroutine follows its reports, until that node leaves or this one stops.
type Fleet struct {
	Power    *Power
	Catalog  *catalog.Catalog // may be called with mu held, except for what calls Options.Changed
	Sleepers *wake.Sleepers   // may be called with mu held
	Router   *Router

	env    *proc.Env
	mesh   *mesh.Mesh
	cache  *kvcache.Cache // nil: no prefix cache
	urgent broadcast      // ends the pause between two reports
	mu     *state
}

// state is shared with the Router.
type state struct {
	sync.Mutex
	index    *scheduler.Index
	replicas *routing.Table
	views    map[member.ID]*view
	departed []*view  // the last nodes that left, oldest first
	warned   []string // mismatches already logged
	unheard  int      // peers without a report stream, each of which holds env.Activity

	reconnected time.Time // when a peer last found this node, which may have been asleep

	sleep     map[member.ID]reports.SleepRecord
	sleepNews uint64              // counts the changes of sleep
	upstreams []contract.Upstream // of this node
}

// New returns a Fleet that learns of nodes through MemberChanged. o needs only the fields that
// identify the cluster.
func New(env *proc.Env, mesh *mesh.Mesh, cache *kvcache.Cache, o catalog.Options) *Fleet {
	fl := &Fleet{env: env, mesh: mesh, cache: cache}
	fl.mu = &state{index: scheduler.NewIndex(scheduler.Limits{}), replicas: routing.NewTable(), views: map[member.ID]*view{}}
	o.Self = member.Member{ID: member.ID(env.ID), Name: env.Config.Name}
	alsoChanged := o.Changed
	o.Changed = func(gone []member.ID) {
		fl.catalogChanged(gone)
		if alsoChanged != nil {
			alsoChanged(gone)
		}
	}
	o.Dir, o.Log, o.Now = env.Config.DataDir, env.Log, config.Clock(env.Config)
	fl.Catalog = catalog.Open(o)
	fl.Sleepers = wake.New(wake.Options{Env: env, Mesh: mesh, Relays: fl.Wakers})
	fl.Power = &Power{fleet: fl, env: env, mesh: mesh, mu: fl.mu}
	fl.Router = &Router{fleet: fl, env: env, cache: cache, mu: fl.mu}
	fl.Router.Apply(quorum.State{}) // the defaults
	fl.Power.restoreSleepers()
	return fl
}

// view is what is known of one node. This node has a view of itself.
type view struct {
	member member.Member      // with its status; see deriveLocked
	came   time.Time          // when it was first heard of
	follow context.CancelFunc // ends its follower; nil for a sleeper that gossip has not seen
	cards  []contract.Model
	notes  notes
	load   reports.LoadReport
	loaded time.Time // when load came
	good   time.Time // its last good sign
	mark   scheduler.Mark
	marked time.Time
	rtt    time.Duration
	probed time.Time
	sync   viewSync

	heard member.Member // as gossip sees it; differs from member only while it sleeps
}

// viewLocked finds or makes the view of a node.
func (fl *Fleet) viewLocked(id member.ID) *view {
	if fl.mu.views[id] == nil {
		fl.mu.views[id] = &view{came: time.Now(), good: time.Now(),
			load: reports.LoadReport{Memory: &scheduler.Memory{}, Inferred: true}, sync: viewSync{reconnect: make(chan struct{}, 1)}}
	}
	return fl.mu.views[id]
}

// deriveLocked sets the status of a node from what is known of it, and forgets a node that has left.
// Nothing else sets a status.
func (fl *Fleet) deriveLocked(v *view) {
	id := cmp.Or(v.heard.ID, v.member.ID)
	evidence := presence.Evidence{Gossip: v.heard.State}
	if s := fl.Power.sleeperLocked(id); s != nil {
		evidence.Announced, evidence.Presumed = !s.Presumed, s.Presumed
	} else if v.heard.ID != "" {
		v.member = v.heard
	}
	v.member.State = evidence.Status()
	fl.Catalog.SetStatus(v.member)
	if !presence.Of(v.member.State).ListsModels {
		fl.mu.index.Forget(id)
	}
	if v.member.State == member.Left {
		fl.departedLocked(v)
		if v.follow != nil {
			v.follow()
		}
		delete(fl.mu.views, id)
		fl.mu.replicas.Forget(id)
	}
	fl.notePeersLocked()
}

// catalogChanged passes news on, and forgets the nodes that were removed or reinstalled.
func (fl *Fleet) catalogChanged(gone []member.ID) {
	fl.ReportNow()
	for _, id := range gone {
		_ = fl.mesh.Gossip.Remove(id) // it fails only for a node that has just returned
		fl.mu.Lock()
		r := fl.mu.sleep[id]
		if r.Asleep == nil {
			fl.mu.Unlock()
			continue
		}
		r.Epoch.Wakes++ // outdates the records of the other nodes
		m := fl.Power.endSleepLocked(r)
		fl.mu.Unlock()
		fl.Power.powerChanged(m)
	}
}

// Transports is the per-peer state of KV transfers, which follows membership.
type Transports interface {
	// Measure probes the paths to a peer until ctx ends.
	Measure(ctx context.Context, id member.ID)
	// Forget drops the measurements of a peer that left. It must not call the Fleet.
	Forget(id member.ID)
	// Disconnect ends the memory that is shared with a peer.
	Disconnect(id member.ID)
}

// MemberChanged takes note of a node that came, went or told something new of itself.
func (fl *Fleet) MemberChanged(m member.Member, transports Transports) {
	fl.env.Activity.Touch()
	_, inGossip := fl.mesh.Gossip.Member(m.ID)
	fl.mu.Lock()
	v := fl.viewLocked(m.ID)
	known, before := v.follow != nil, v.heard
	if !known {
		ctx, cancel := context.WithCancel(fl.env.Stopping)
		v.follow = cancel
		fl.env.Go(func() { fl.follow(ctx, m.ID, &v.sync) })
		fl.env.Go(func() { transports.Measure(ctx, m.ID) })
	}
	v.heard = m
	if !inGossip {
		v.heard.State = member.Left
	}
	if _, slept := fl.mu.sleep[m.ID]; slept && !v.gossiping() {
		fl.mu.sleepNews++
	}
	restarted := !m.Started.Equal(before.Started)
	if restarted {
		fl.mu.replicas.Restarted(m.ID)
	}
	if m.Serves() && (restarted || before.State == member.Failed || !m.Since.Equal(before.Since)) {
		v.sync.expect()
	}
	asleep := fl.Power.sleeperLocked(m.ID) != nil
	justFailed := m.State == member.Failed && presence.Of(before.State).Responds
	presumed := justFailed && !asleep && fl.Power.presumeSleepLocked(v)
	fl.deriveLocked(v)
	status := v.member
	var news []catalog.Tombstone // older nodes may have noticed its absence first
	for _, other := range fl.mu.views {
		news = append(news, other.notes.Tombstones...)
	}
	fl.mu.Unlock()

	if status.State == member.Left {
		transports.Forget(m.ID)
	}
	if m.ID != member.ID(fl.env.ID) && !presence.Of(m.State).Responds {
		fl.mesh.Link.Drop(m.ID)
		transports.Disconnect(m.ID)
	}
	fl.Catalog.Merge(catalog.News{Records: catalog.Records{Tombstones: news}})
	fl.Catalog.Settle(func(id member.ID) bool { return fl.mesh.Gossip.Remembered(id) != "" })
	if fl.mesh.Quorum != nil {
		fl.mesh.Quorum.MembersChanged()
	}
	switch {
	case presumed:
		fl.Power.powerChanged(status)
	case asleep:
		fl.Power.noteAwake(m.ID)
	case !known || before.State != m.State || before.Role != m.Role || before.Name != m.Name:
		fl.env.Events.Emit(reports.MemberEvent(m, string(m.State)))
	}
}

// Name is how people call a node.
func (fl *Fleet) Name(id member.ID) string {
	if id == member.ID(fl.env.ID) {
		return fl.env.Config.Name
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if v := fl.mu.views[id]; v != nil && v.member.Name != "" {
		return v.member.Name
	}
	return id.Short()
}

// Others counts the other nodes that take requests.
func (fl *Fleet) Others() (count int) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		if id != member.ID(fl.env.ID) && v.member.Serves() {
			count++
		}
	}
	return count
}

// Size counts the nodes of which something is known, with this one.
func (fl *Fleet) Size() int {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return len(fl.mu.views)
}

// Responding are the other nodes that can be called, also those that are paused or drained.
func (fl *Fleet) Responding() (ids []member.ID) {
	for id, p := range fl.Snapshot() {
		if id != member.ID(fl.env.ID) && presence.Of(p.Member.State).Responds {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Wakers are the peers that are awake and take announcements of sleep.
func (fl *Fleet) Wakers() (ids []member.ID) {
	for id, p := range fl.Connected() {
		if id != member.ID(fl.env.ID) && slices.Contains(p.Load.Capabilities, reports.CapSleep) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Peer is a copy of the view of one node. Its slices must not be modified.
type Peer struct {
	Member   member.Member
	Load     reports.LoadReport
	Reported time.Time     // when Load was last known to hold
	RTT      time.Duration // 0: not measured
	GPUs     []reports.GPU
}

// Snapshot returns all nodes, this one included.
func (fl *Fleet) Snapshot() map[member.ID]Peer {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	all := make(map[member.ID]Peer, len(fl.mu.views))
	for id, v := range fl.mu.views {
		all[id] = Peer{Member: v.member, Load: v.load, Reported: v.reported(time.Now()), RTT: v.rtt, GPUs: v.notes.GPUs}
	}
	return all
}

// SetRTT records the round-trip time to a node.
func (fl *Fleet) SetRTT(id member.ID, rtt time.Duration) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if v := fl.mu.views[id]; v != nil {
		v.rtt, v.probed = rtt, time.Now()
	}
}

// AddUnreachable adds a node that has reported but is not in the gossip, for tests.
func (fl *Fleet) AddUnreachable(id member.ID, load reports.LoadReport, cards ...contract.Model) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.views[id] = &view{member: member.Member{ID: id, Name: string(id), State: member.Alive}, follow: func() {},
		load: load, loaded: time.Now(), cards: cards}
	fl.Catalog.SetStatus(fl.mu.views[id].member)
	fl.cardsChangedLocked(fl.mu.views[id])
}
