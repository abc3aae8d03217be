// Package fleet tracks the models, load and cached blocks of all nodes. It exchanges reports
// with peers and asks the scheduler for placements; the prefix match, the decision and its
// reservation happen under one lock.
package fleet

import (
	"context"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/scheduler"
)

// Fleet is this node's view of all nodes; it is empty while the mesh is not open. For each node
// one goroutine follows its reports, until that node leaves or this one stops.
type Fleet struct {
	env    *proc.Env
	mesh   *mesh.Mesh
	cache  *kvcache.Cache // nil: no prefix cache
	urgent broadcast      // ends the pause between two reports

	sequences sequences

	// remembers is false for a node that was removed, or replaced by a new installation.
	remembers func(member.ID) bool
	stored    struct { // the catalog's file; locked before mu
		sync.Mutex
		data []byte
	}

	mu struct {
		sync.Mutex
		policy   scheduler.Policy
		settings routingSettings
		index    *scheduler.Index
		ledger   *scheduler.Ledger
		placed   uint64
		homes    scheduler.Homes
		views    map[member.ID]*view
		catalog  catalog
		departed []*view  // the last nodes that left, oldest first
		warned   []string // mismatches already logged
		unheard  int      // peers without a report stream, each of which holds env.Activity

		sleeps    uint64              // counts the nodes that fell asleep
		sleepNews uint64              // counts the changes of catalog.Sleep
		upstreams []contract.Upstream // of this node
	}
}

// New returns a Fleet that learns of nodes through MemberChanged.
func New(env *proc.Env, mesh *mesh.Mesh, cache *kvcache.Cache) *Fleet {
	fl := &Fleet{env: env, mesh: mesh, cache: cache}
	fl.Apply(quorum.State{}) // the defaults
	fl.mu.index, fl.mu.ledger, fl.mu.views = scheduler.NewIndex(scheduler.Limits{}), scheduler.NewLedger(), map[member.ID]*view{}
	fl.remembers = func(id member.ID) bool { return mesh.IsOpen() && mesh.Gossip.Remembered(id) != "" }
	fl.readCatalog()
	fl.restoreSleepers()
	return fl
}

// view is what is known of one node. This node has a view of itself.
type view struct {
	member member.Member
	came   time.Time          // when it was first heard of
	follow context.CancelFunc // ends its follower; nil for a sleeper that gossip has not seen
	cards  []contract.Model
	notes  notes
	load   LoadReport
	loaded time.Time // when load came
	good   time.Time // its last good sign
	mark   scheduler.Mark
	marked time.Time
	faults map[string]fault // what it failed to do, see RecordFailure
	rtt    time.Duration
	probed time.Time
	sync   viewSync

	heard      member.Member // as gossip sees it; differs from member only while it sleeps
	waking     *wakeAttempt
	wakeFailed time.Time // in this sleep
}

// viewLocked finds or makes the view of a node.
func (fl *Fleet) viewLocked(id member.ID) *view {
	if fl.mu.views[id] == nil {
		fl.mu.views[id] = &view{came: time.Now(), good: time.Now(), faults: map[string]fault{}, sync: viewSync{reconnect: make(chan struct{}, 1)}}
	}
	return fl.mu.views[id]
}

// dropLocked forgets a node that has left.
func (fl *Fleet) dropLocked(v *view) {
	fl.departedLocked(v)
	if v.follow != nil {
		v.follow()
	}
	delete(fl.mu.views, v.member.ID)
	fl.mu.index.Forget(v.member.ID)
	fl.mu.ledger.Forget(v.member.ID)
}

// fault is how often in a row a node failed to do something, and when last.
type fault struct {
	count int
	at    time.Time
}

func (f fault) known(now time.Time) scheduler.Faults {
	return scheduler.Faults{Count: f.count, Age: now.Sub(f.at)}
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
	self := member.ID(fl.env.ID)
	_, remembered := fl.mesh.Gossip.Member(m.ID)
	fl.mu.Lock()
	v := fl.viewLocked(m.ID)
	known, asleep := v.follow != nil, fl.sleeperLocked(m.ID) != nil
	if !known {
		ctx, cancel := context.WithCancel(fl.env.Stopping)
		v.follow = cancel
		fl.env.Go(func() { fl.follow(ctx, m.ID, &v.sync) })
		fl.env.Go(func() { transports.Measure(ctx, m.ID) })
	}
	before := v.heard
	if v.heard = m; !asleep {
		v.member = m
	}
	if !remembered {
		v.heard.State = member.Left
	}
	if _, slept := fl.mu.catalog.Sleep[m.ID]; slept && !v.gossiping() {
		fl.mu.sleepNews++
	}
	if !m.Started.Equal(before.Started) {
		clear(v.faults)
	}
	if m.State == member.Alive && (!m.Started.Equal(before.Started) || before.State == member.Failed || !m.Since.Equal(before.Since)) {
		v.sync.expect()
	}
	fl.catalogLocked(v)
	for _, other := range fl.mu.views { // they may have noticed its absence first
		for _, t := range other.notes.Tombstones {
			fl.buryLocked(t)
		}
	}
	switch {
	case asleep:
	case v.heard.State == member.Left:
		fl.dropLocked(v)
		transports.Forget(m.ID)
	case m.State == member.Failed:
		fl.mu.index.Forget(m.ID)
	}
	fl.notePeersLocked()
	fl.mu.Unlock()
	if m.ID != self && (m.State == member.Failed || m.State == member.Left) {
		fl.mesh.Link.Drop(m.ID)
		transports.Disconnect(m.ID)
	}
	if fl.mesh.Quorum != nil {
		fl.mesh.Quorum.MembersChanged()
	}
	if asleep {
		fl.noteAwake(m.ID)
	} else if !known || before.State != m.State || before.Role != m.Role || before.Name != m.Name {
		fl.env.Events.Emit(memberEvent(m, string(m.State)))
	}
}

func memberEvent(m member.Member, state string) event.MemberChanged {
	return event.MemberChanged{ID: string(m.ID), Name: m.Name, State: state, Role: string(m.Role)}
}

// mark keeps requests from a node for a term.
func (fl *Fleet) mark(id member.ID, m scheduler.Mark) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if v := fl.mu.views[id]; v != nil {
		v.mark, v.marked = m, time.Now()
	}
}

// RecordFailure counts that a node could not do something, which Target.Key or PrefillKey
// names. What fails while it is asked for nothing had begun before, and counts once.
func (fl *Fleet) RecordFailure(id member.ID, what string) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	v, now := fl.mu.views[id], time.Now()
	if v == nil || v.faults[what].known(now).Paused() {
		return
	}
	v.faults[what] = fault{v.faults[what].count + 1, now}
}

// RecordSuccess ends that count.
func (fl *Fleet) RecordSuccess(id member.ID, what string) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if v := fl.mu.views[id]; v != nil {
		delete(v.faults, what)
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

// Others counts the other nodes that serve.
func (fl *Fleet) Others() int { return len(fl.Serving()) }

// Size counts the nodes of which something is known, with this one.
func (fl *Fleet) Size() int {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return len(fl.mu.views)
}

// Serving are the other nodes that serve.
func (fl *Fleet) Serving() []member.ID {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	var ids []member.ID
	for id, v := range fl.mu.views {
		if id != member.ID(fl.env.ID) && v.member.Serves() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// Peer is a copy of the view of one node. Its slices must not be modified.
type Peer struct {
	Member   member.Member
	Load     LoadReport
	Reported time.Time     // when Load was last known to hold
	RTT      time.Duration // 0: not measured
}

// Snapshot returns all nodes, this one included.
func (fl *Fleet) Snapshot() map[member.ID]Peer {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	all := make(map[member.ID]Peer, len(fl.mu.views))
	for id, v := range fl.mu.views {
		all[id] = Peer{Member: v.member, Load: v.load, Reported: v.reported(time.Now()), RTT: v.rtt}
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
func (fl *Fleet) AddUnreachable(id member.ID, load LoadReport, cards ...contract.Model) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.views[id] = &view{member: member.Member{ID: id, Name: string(id), State: member.Alive}, follow: func() {},
		load: load, loaded: time.Now(), cards: cards}
}
