package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

const (
	// fullTime is the least time for which a model is strained before it gets replicas. A
	// replica that takes longer to copy and load waits for as long as that, up to fullTimeMax.
	fullTime, fullTimeMax = 15 * time.Second, 5 * time.Minute
	// slotsPerRequest is the capacity that replicas are added up to, and kept for, if latencies
	// cannot be predicted.
	slotsPerRequest = 1.5
	// replicaKeep is how long a replica stays although it is not needed, and replicaPause how long
	// a model gets no new one after it lost one. Both double with each replica that ended, at
	// most strikesMax times, until the model has had none for strikesKept.
	replicaKeep, replicaPause = 10 * time.Minute, 3 * time.Minute
	strikesMax, strikesKept   = 4, 2 * time.Hour
	// A replica that is no longer needed but gets this share of the requests is left to routing,
	// which would only load it again.
	replicaShare = 0.1

	// A model that swaps gets a copy once its loads have taken as long as that does, within these counts.
	swapsMin, swapsMax = 2, 4
	// copyKeep is how long an unused copy stays, and copySpare after how long another may replace it.
	copyKeep, copySpare = 24 * time.Hour, time.Hour
)

// trend is the recent past of a model.
type trend struct {
	full    time.Duration // rises while it is strained, and falls while it is not
	pause   time.Duration // until it may get a replica
	strikes int
	calm    time.Duration // since it last had one
}

func (m *clusterModel) copyMs() float64 { return float64(m.size) / capacity.LinkGoodput * 1000 }

// placeDisplaced reserves memory for the models in demand that are not loaded. One that keeps
// swapping with others is copied to where it fits beside them. Routing then loads it there.
func (c *cluster) placeDisplaced() {
	for _, m := range c.models {
		for _, before := range c.in.Previous.Of(m.digest) { // a new home stays reserved while the model swaps back in
			n := c.node(before.Node)
			if n == nil || before.Kind != PlacedReserved || before.Reason == "" || before.unneeded >= replicaKeep {
				continue
			}
			p := n.placement(m, PlacedReserved)
			if before.GPUBytes == 0 {
				p = p.offGPU()
			}
			if c.hasRoom(n, p) {
				if p.Reason = before.Reason; !p.Copy {
					p.unneeded = before.unneeded + c.in.Elapsed
				}
				c.place(p)
			}
		}
	}
	for _, m := range c.models {
		switch {
		case m.demand < capacity.ExpectedDemand || len(c.plan.Of(m.digest)) > 0 || c.onLegacyNode(m):
		case m.split != nil:
			stages, _ := c.pipeline(m, PlacedReserved, c.nodes, func(n *site) capacity.Space { return n.free }) // none if it does not fit
			for _, p := range stages {
				c.place(p)
			}
		default:
			c.reserve(m)
		}
	}
}

func (c *cluster) onLegacyNode(m *clusterModel) bool {
	return slices.ContainsFunc(c.nodes, func(n *site) bool { return n.Legacy && n.file(m.digest) != nil && n.file(m.digest).Slots > 0 })
}

func (c *cluster) reserve(m *clusterModel) {
	p, found := c.choose(m, PlacedReserved, func(_ *site, p Placement) bool { return !p.Copy })
	if !found && float64(m.loads) >= min(max(m.copyMs()/m.loadMs, swapsMin), swapsMax) && !c.swapEnds(m) {
		p, found = c.choose(m, PlacedReserved, func(*site, Placement) bool { return true })
		p.Reason = fmt.Sprintf("it was loaded %d times lately, in turn with other models", m.loads)
	}
	if found {
		c.reclaim(c.node(p.Node), m, p)
		c.place(p)
		return
	}
	for _, n := range c.nodes { // it would evict a replica there
		n.busy = n.busy || n.file(m.digest) != nil
	}
}

// swapEnds reports whether a model fits on a node that has it, once those residents have left
// that have a file and memory elsewhere.
func (c *cluster) swapEnds(m *clusterModel) bool {
	return slices.ContainsFunc(c.nodes, func(n *site) bool {
		left := n.free
		for _, p := range c.plan.Placements {
			if p.Node != n.ID || p.Kind != PlacedResident || p.Stage {
				continue
			}
			_, movable := c.choose(c.model(p.Digest), PlacedReserved, func(_ *site, p Placement) bool { return !p.Copy })
			if movable || slices.ContainsFunc(c.plan.Of(p.Digest), func(o Placement) bool { return o.Node != n.ID }) {
				left = left.Plus(p.takes())
			}
		}
		p := n.placement(m, PlacedReserved)
		return !p.Copy && n.accepts(p) && left.Holds(p.takes())
	})
}

// hasRoom reports whether the planner may add a placement, which then evicts nothing.
func (c *cluster) hasRoom(n *site, p Placement) bool {
	undoesRemoval := p.Copy && slices.Contains(n.Removed, p.Digest)
	return !n.Manual && !undoesRemoval && n.accepts(p) && !slices.Contains(n.GPUTaken, p.Digest) && n.free.Holds(p.takes()) && c.plan.On(n.ID, p.Digest) == nil
}

// choose finds the node for a further placement. The tightest fit leaves the large gaps to large models.
func (c *cluster) choose(m *clusterModel, kind PlacementKind, qualifies func(*site, Placement) bool) (_ Placement, found bool) {
	var options []Placement
	mayCopy := !slices.Contains(c.in.Asleep, m.digest)
	for _, n := range c.nodes {
		p := n.placement(m, kind)
		endsSwapping := kind == PlacedReserved && p.Copy
		if endsSwapping && !c.hasRoom(n, p) && capacity.OffloadMs(m.size) < c.swapMs() {
			p = p.offGPU() // the node runs it beside the models on its GPU
		}
		if c.hasRoom(n, p) && qualifies(n, p) && (!p.Copy || mayCopy && m.size <= min(n.disk, n.budget)+c.spareBytes(n)) {
			options = append(options, p)
		}
	}
	if len(options) == 0 {
		return Placement{}, false
	}
	return slices.MinFunc(options, func(a, b Placement) int {
		return cmp.Or(prefer(a.onGPU(), b.onGPU()), prefer(!a.Copy, !b.Copy), cmp.Compare(c.node(a.Node).free.Bytes(), c.node(b.Node).free.Bytes()))
	}), true
}

// replicaSet is the capacity of a model, and its load.
type replicaSet struct {
	replicas   []member.ID
	slots      int
	requests   int           // concurrent ones
	latency    *latencyModel // nil: unknown
	gpuOnly    bool
	perReplica int // slots, as far as can be told of one that is not loaded
}

// short reports whether the model needs a further replica, and has the requests to use one.
func (s replicaSet) short() bool {
	switch {
	case len(s.replicas) >= s.requests:
		return false
	case s.latency == nil || len(s.replicas) == 0:
		return float64(s.slots) < slotsPerRequest*float64(s.requests)
	}
	return s.excess() > 1
}

// strained reports whether the model misses a target or, if that is unknown, has full slots.
func (s replicaSet) strained() bool {
	if s.latency == nil {
		return s.requests > 1 && s.requests >= s.slots
	}
	return s.short()
}

func (s replicaSet) excess() float64 {
	return s.latency.excess(s.latency.predict(s.replicas, s.requests))
}

// gainsFrom reports whether a replica on a node would meet the targets, or come closer to them.
func (s replicaSet) gainsFrom(n *site) bool {
	return s.latency == nil || s.with(n.ID, s.perReplica).excess() <= max(1, (1-replicaGain)*s.excess())
}

func (s replicaSet) with(node member.ID, slots int) replicaSet {
	s.replicas, s.slots = append(slices.Clip(s.replicas), node), s.slots+slots
	return s
}

// reason says why a strained model gets replicas.
func (s replicaSet) reason() string {
	if s.latency == nil {
		return fmt.Sprintf("%d requests keep its %d slots full", s.requests, s.slots)
	}
	l := s.latency.predict(s.replicas, s.requests)
	return fmt.Sprintf("without replicas, %d requests have a TTFT of %s ms and an ITL of %s ms", s.requests, milliseconds(l.ttft), milliseconds(l.itl))
}

// scaleReplicas keeps, retires and adds the replicas of every model that runs whole.
func (c *cluster) scaleReplicas() {
	sets := map[*clusterModel]replicaSet{}
	for _, m := range c.models {
		sets[m] = c.keepReplicas(m)
	}
	for _, m := range slices.SortedStableFunc(slices.Values(c.models), func(a, b *clusterModel) int { return cmp.Compare(sets[b].requests, sets[a].requests) }) {
		set, t := sets[m], c.plan.trends[m.digest]
		if len(set.replicas) == 0 || m.footprint == 0 || t.pause > 0 || !set.strained() {
			continue
		}
		for reason := set.reason(); set.short(); {
			p, found := c.choose(m, PlacedReplica, func(n *site, p Placement) bool {
				ms := m.loadMs
				if p.Copy {
					ms += m.copyMs()
				}
				lasting := float64(t.full.Milliseconds()) >= min(max(ms, fullTime.Seconds()*1000), fullTimeMax.Seconds()*1000)
				return !n.busy && (p.onGPU() || !set.gpuOnly) && lasting && set.gainsFrom(n)
			})
			if !found {
				break
			}
			p.Load, p.Reason, c.node(p.Node).busy = !p.Copy, reason, true
			c.reclaim(c.node(p.Node), m, p)
			c.place(p)
			set = set.with(p.Node, set.perReplica)
		}
		sets[m] = set
	}
	for _, m := range c.models {
		c.addHelper(m, sets[m])
	}
}

// keepReplicas carries a model's replicas and trend over from the last plan.
func (c *cluster) keepReplicas(m *clusterModel) replicaSet {
	added := slices.DeleteFunc(c.in.Previous.Of(m.digest), func(p Placement) bool { return p.Kind != PlacedReplica && p.Kind != PlacedRetiring })
	set, loaded := c.baseCapacity(m, added)
	t, elapsed := c.in.Previous.trends[m.digest], c.in.Elapsed
	if t.full = max(0, t.full-elapsed); loaded.strained() {
		t.full = min(c.in.Previous.trends[m.digest].full+elapsed, fullTimeMax)
	}
	t.pause, t.calm = max(0, t.pause-elapsed), t.calm+elapsed
	for _, before := range added {
		t.calm = 0
		if !c.keepReplica(m, before, &set, replicaKeep<<t.strikes) && before.Kind == PlacedReplica {
			t.full, t.pause, t.strikes = 0, replicaPause<<t.strikes, min(t.strikes+1, strikesMax)
		}
	}
	if t.calm >= strikesKept {
		t.strikes = 0
	}
	if t.full > 0 || t.strikes > 0 {
		c.plan.trends[m.digest] = t
	}
	return set
}

// baseCapacity counts the engines that are not among the added replicas, and all that are loaded.
func (c *cluster) baseCapacity(m *clusterModel, added []Placement) (set, loaded replicaSet) {
	set.gpuOnly, set.latency = true, c.latencyModel(m.digest)
	for _, n := range c.nodes {
		f := n.file(m.digest)
		if f == nil || f.Slots <= 0 {
			continue
		}
		loaded = loaded.with(n.ID, f.Slots)
		set.requests, set.perReplica = set.requests+f.Requests, max(set.perReplica, f.Slots)
		set.gpuOnly = set.gpuOnly && n.placement(m, PlacedResident).onGPU()
		if p := c.plan.On(n.ID, m.digest); p != nil && p.Kind == PlacedPin || !slices.ContainsFunc(added, func(p Placement) bool { return p.Node == n.ID }) {
			set = set.with(n.ID, f.Slots)
		}
	}
	for _, p := range c.plan.Of(m.digest) {
		if f := c.node(p.Node).file(m.digest); len(set.replicas) > 0 && (p.Kind == PlacedPin || p.Loaded) && (f == nil || f.Slots <= 0) &&
			!slices.ContainsFunc(added, func(o Placement) bool { return o.Node == p.Node }) {
			set = set.with(p.Node, set.perReplica) // on its way
		}
	}
	if set.latency != nil && m.demand >= capacity.ExpectedDemand { // its usual load is about to come
		set.requests = max(set.requests, c.expectation(m.digest).Concurrency)
	}
	loaded.requests, loaded.latency = set.requests, set.latency
	return set, loaded
}

// keepReplica reports whether a replica of the last plan goes on.
func (c *cluster) keepReplica(m *clusterModel, before Placement, set *replicaSet, keep time.Duration) bool {
	n := c.node(before.Node)
	if n == nil {
		return false
	}
	unneeded := before.unneeded + c.in.Elapsed
	if set.short() || c.needsHelper(m, *set, n) {
		unneeded = 0
	}
	if p := c.plan.On(n.ID, m.digest); p != nil {
		f := cmp.Or(n.file(m.digest), &ClusterFile{})
		if p.Kind != PlacedResident {
			return true
		}
		last, used := len(set.replicas) == 0, f.Requests > 0 || f.Demand >= max(capacity.ExpectedDemand, replicaShare*m.demand)
		used = used || slices.ContainsFunc(n.Memory.Residents, func(r Occupant) bool { return r.Digest == m.digest && r.Held })
		*set = set.with(n.ID, cmp.Or(f.Slots, set.perReplica))
		switch {
		case last: // it is routing's now
		case before.Kind == PlacedReplica && (unneeded < keep || used):
			p.Kind, p.Reason, p.unneeded = PlacedReplica, before.Reason, unneeded
		case !used:
			p.Kind, p.Reason, p.unneeded = PlacedRetiring, "the other replicas have been enough for "+age(keep), unneeded
			return false
		}
		return true
	}
	p := n.placement(m, PlacedReplica)
	if c.wasLoaded(before) || before.Kind != PlacedReplica || !c.hasRoom(n, p) || unneeded >= keep {
		return false // evicted or expired, which only a request should undo
	}
	p.Load, p.Reason, p.unneeded, n.busy = !p.Copy && unneeded == 0, before.Reason, unneeded, true
	*set = set.with(n.ID, set.perReplica)
	c.place(p)
	return true
}

// spareCopies lists the copies on a node that have been unused for some time, the longest first.
// A model keeps its copies while no other node has the owner's file.
func (c *cluster) spareCopies(n *site, unused time.Duration) (spare []ClusterFile) {
	since := func(f ClusterFile) time.Duration { return c.in.Previous.unused[NodeFile{n.ID, f.Digest}] }
	for _, f := range n.Files {
		if f.Copy && !n.Manual && since(f) >= unused && f.Demand < capacity.ExpectedDemand && c.model(f.Digest).owned && c.plan.On(n.ID, f.Digest) == nil &&
			!slices.Contains(c.plan.Delete, NodeFile{n.ID, f.Digest}) {
			spare = append(spare, f)
		}
	}
	slices.SortStableFunc(spare, func(a, b ClusterFile) int { return cmp.Compare(since(b), since(a)) })
	return spare
}

func (c *cluster) spareBytes(n *site) (bytes int64) {
	for _, f := range c.spareCopies(n, copySpare) {
		bytes += f.Size
	}
	return bytes
}

// reclaim deletes spare copies until the file of a placement fits in its node's budget.
func (c *cluster) reclaim(n *site, m *clusterModel, p Placement) {
	for _, f := range c.spareCopies(n, copySpare) {
		if p.Copy && m.size > min(n.disk, n.budget) {
			c.plan.Delete, n.disk, n.budget = append(c.plan.Delete, NodeFile{n.ID, f.Digest}), n.disk+f.Size, n.budget+f.Size
		}
	}
}

// retireCopies deletes the copies that have gone unused. One that was given up stays so until it is
// gone, or used again.
func (c *cluster) retireCopies() {
	for _, n := range c.nodes {
		for _, f := range c.spareCopies(n, copyKeep) {
			c.plan.Delete = append(c.plan.Delete, NodeFile{n.ID, f.Digest})
		}
		for _, f := range n.Files {
			if key := (NodeFile{n.ID, f.Digest}); slices.Contains(c.plan.Delete, key) {
				c.plan.unused[key] = copyKeep
			} else if f.Copy && f.Demand < capacity.ExpectedDemand && c.plan.On(n.ID, f.Digest) == nil {
				c.plan.unused[key] = c.in.Previous.unused[key] + c.in.Elapsed
			}
		}
	}
}
