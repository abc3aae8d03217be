package scheduler

import (
	"cmp"
	"maps"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/capacity"
)

// Routing chooses the node of one load at a time, so models that fit together can still end up
// evicting each other. Homes are a placement in which they all fit. They follow what is resident
// wherever they can. A model at home is evicted after one that is not, which then loads at its own
// home. No model thus needs a third load, and nothing moves until a request needs the memory.

// Home is where a model can stay resident beside all others.
type Home struct {
	Digest string `json:"digest"`
	// Parts are its engine, and then its stages if it is split.
	Parts []HomePart `json:"parts"`
	// Due says that it was last seen elsewhere, so its next load goes here.
	Due bool `json:"due,omitempty"`
	// Held says that the nodes of Parts evict it after the models that are not at home.
	Held bool `json:"held,omitempty"`
	// Avoid are the nodes at which other models are due. Memory that is free there is promised.
	Avoid []member.ID `json:"avoid,omitempty"`
}

// HomePart is the memory of a Home on one node.
type HomePart struct {
	Node      member.ID `json:"node"`
	Stage     bool      `json:"stage,omitempty"`
	HostBytes int64     `json:"host_bytes,omitempty"`
	GPUBytes  int64     `json:"gpu_bytes,omitempty"`
}

func (p HomePart) takes() capacity.Space {
	return Placement{Stage: p.Stage, HostBytes: p.HostBytes, GPUBytes: p.GPUBytes}.takes()
}

// Homes is empty if the models do not fit together.
type Homes []Home

// Of returns the home of a model, or nil.
func (all Homes) Of(digest string) *Home {
	if i := slices.IndexFunc(all, func(h Home) bool { return h.Digest == digest && len(h.Parts) > 0 }); i >= 0 {
		return &all[i]
	}
	return nil
}

// HeldOn lists the digests that a node evicts late.
func (all Homes) HeldOn(node member.ID) (digests []string) {
	for _, h := range all {
		if h.Held && slices.ContainsFunc(h.Parts, func(p HomePart) bool { return p.Node == node }) {
			digests = append(digests, h.Digest)
		}
	}
	return digests
}

// homeSlack lets a pipeline return to a home that was taken from its loaded stages, which are a
// little smaller than planned.
const homeSlack = 1 << 20

// Confine returns the nodes with only the memory of a pipeline's home, if it belongs there rather
// than where it was planned, and otherwise nil. h may be nil.
func (h *Home) Confine(planned StagePlan, nodes []StageNode) (home []StageNode) {
	if h == nil || !h.Due && planned.Evicts.Ms == 0 {
		return nil
	}
	for _, n := range nodes {
		var p HomePart
		if i := slices.IndexFunc(h.Parts, func(p HomePart) bool { return p.Stage && p.Node == n.ID }); i >= 0 {
			p = h.Parts[i]
			p.HostBytes, p.GPUBytes = p.HostBytes+homeSlack, p.GPUBytes+homeSlack
		}
		if n.GPU {
			n.Memory, n.Offload = min(n.Memory, p.GPUBytes), min(n.Offload, p.HostBytes)
		} else {
			n.Memory = min(n.Memory, p.HostBytes)
		}
		home = append(home, n)
	}
	return home
}

// keepHomes removes the candidates at which a load would start models swapping, provided that the
// request's home can take it or the request is an optional part of a job. Other evictions have their price.
func (f *field) keepHomes(h *Home, optional bool) {
	if h == nil || !optional && !slices.ContainsFunc(f.nodes, func(c candidate) bool { return c.node.ID == h.Parts[0].Node && !c.model.GPUTaken }) {
		return
	}
	loaded := slices.ContainsFunc(f.nodes, func(c candidate) bool { return c.model.resident() })
	f.nodes = slices.DeleteFunc(f.nodes, func(c candidate) bool {
		awaitedAtHome := h.Due && !loaded && c.node.ID != h.Parts[0].Node
		if !h.displacesAt(c) && !awaitedAtHome {
			return false
		}
		f.refused = append(f.refused, Score{Node: c.node.ID, Why: "the model fits beside the others on another node"})
		return true
	})
}

// chargeLeavingHome is keepHomes as a price. The load at home happens once, and only later if the request
// goes elsewhere, so the nodes at which models would swap pay for it too. The later turns of a new
// conversation are a guess, and earn them no credit: its first request must be faster with the swap.
func (c *costs) chargeLeavingHome(scores []Score) {
	h := c.r.Home
	if h == nil {
		return
	}
	home := slices.IndexFunc(c.nodes, func(n candidate) bool { return n.node.ID == h.Parts[0].Node && !n.model.GPUTaken })
	if home < 0 {
		return
	}
	loaded := slices.ContainsFunc(c.field, func(n candidate) bool { return n.model.resident() })
	at := scores[home]
	onceMs := at.wakeMs + at.loadMs + at.EvictMs
	if c.nodes[home].model.Crowded {
		// Its victim may be in use whenever this model is wanted, as a chat model is before each title.
		// So a later load would wait too, though not for an unusually long response.
		waitMs := at.QueueMs - at.wakeMs - at.loadMs
		usual := slotMsDefault / max(waitMs, slotMsDefault)
		onceMs += usual * (waitMs + at.OthersMs)
	}
	for i, n := range c.nodes {
		if h.displacesAt(n) || h.Due && !loaded && i != home {
			var credit float64
			if c.r.Conversation.Turns == 0 {
				credit = max(0, at.LaterMs-scores[i].LaterMs)
			}
			scores[i].EvictMs += onceMs
			scores[i].LaterMs += credit
			scores[i].Cost += onceMs + credit
		}
	}
}

// displacesAt reports whether a model would be loaded away from its home, into memory that others
// need. h may be nil.
func (h *Home) displacesAt(c candidate) bool {
	if h == nil || c.model.resident() || c.node.ID == h.Parts[0].Node {
		return false
	}
	needsItsHome := func(r Occupant) bool { return r.Planned && !r.unused() || r.ofPipeline() || r.Held || r.Pinned }
	return slices.ContainsFunc(c.model.Evicts, needsItsHome) || c.model.Crowded || slices.Contains(h.Avoid, c.node.ID)
}

func (h Home) onGPU() bool { return h.Parts[0].GPUBytes > h.Parts[0].HostBytes }

// covers reports whether a model that is resident in some way is at this home.
func (h Home) covers(resident Home) bool {
	return !slices.ContainsFunc(resident.Parts, func(r HomePart) bool {
		return !slices.ContainsFunc(h.Parts, func(p HomePart) bool {
			return p.Node == r.Node && p.Stage == r.Stage && p.HostBytes >= r.HostBytes && p.GPUBytes >= r.GPUBytes
		})
	})
}

// homeSteps bounds one search for homes.
const homeSteps = 10_000

// lodger is a model that needs a home.
type lodger struct {
	*clusterModel
	options  []Home // its last home first; a pipeline without stages gets them in the search
	resident []Home
	held     bool  // by keep_alive: it stays at resident[0]
	before   *Home // its last home, if its nodes still serve
}

// placeHomes finds homes for all models, or else for those in demand. If the GPUs are too small
// even for those, models may live on a CPU where that costs a turn less than a swap does.
func (c *cluster) placeHomes() {
	if len(c.hosts) < 2 {
		return
	}
	all := c.lodgers(c.models, 0)
	if c.plan.Homes = c.settle(all); c.plan.Homes != nil {
		return
	}
	all = slices.DeleteFunc(all, func(l *lodger) bool { return l.demand < capacity.ExpectedDemand && !l.held })
	if c.plan.Homes = c.settle(all); c.plan.Homes != nil {
		return
	}
	var wanted []*clusterModel
	for _, l := range all {
		wanted = append(wanted, l.clusterModel)
	}
	c.plan.Homes = c.settle(c.lodgers(wanted, c.swapMs()))
}

// swapMs is the longest load of a model that is in demand and may be evicted.
func (c *cluster) swapMs() (ms float64) {
	for _, m := range c.models {
		if m.demand >= capacity.ExpectedDemand && !c.pinned(m) {
			ms = max(ms, m.loadMs)
		}
	}
	return ms
}

func (c *cluster) pinned(m *clusterModel) bool {
	return slices.ContainsFunc(c.plan.Of(m.digest), func(p Placement) bool { return p.Kind == PlacedPin })
}

// lodgers are those of the models that are not pinned and fit somewhere, pipelines last.
func (c *cluster) lodgers(models []*clusterModel, swapMs float64) (all []*lodger) {
	for _, m := range models {
		if l := c.lodger(m, swapMs); !c.pinned(m) && c.pack([]*lodger{l}, nil) != nil {
			all = append(all, l)
		}
	}
	slices.SortStableFunc(all, func(a, b *lodger) int { return prefer(a.split == nil, b.split == nil) })
	return all
}

// lodger keeps a model that fits on a GPU off CPUs, unless a turn there loses less than swapMs.
func (c *cluster) lodger(m *clusterModel, swapMs float64) *lodger {
	l := &lodger{clusterModel: m, before: c.in.Previous.Homes.Of(m.digest)}
	var stages []HomePart
	demand := map[member.ID]float64{}
	head, count := member.ID(""), 0
	hasGPU := slices.ContainsFunc(c.nodes, func(n *site) bool {
		f := n.file(m.digest)
		return f != nil && f.GPUBytes > f.HostBytes && n.mayBeHome()
	})
	gpu := hasGPU && capacity.OffloadMs(m.size) >= swapMs
	for _, n := range c.hosts {
		f := n.file(m.digest)
		suits := f != nil && n.suits(m, f, gpu)
		if suits {
			l.options = append(l.options, Home{Digest: m.digest, Parts: []HomePart{{Node: n.ID, HostBytes: f.HostBytes, GPUBytes: f.GPUBytes}}})
		}
		for _, r := range n.Memory.Residents {
			switch part := (HomePart{n.ID, r.Kind == OccupantStage, r.HostBytes, r.GPUBytes}); {
			case r.Digest != m.digest || r.Kind == OccupantReplica:
			case part.Stage:
				stages = append(stages, part)
			case r.Kind == OccupantPipeline && f != nil:
				head, count, l.held = n.ID, f.Stages, l.held || r.Held
			case r.Held:
				l.resident, l.held = slices.Insert(l.resident, 0, Home{Digest: m.digest, Parts: []HomePart{part}}), true
			case suits:
				demand[n.ID] = r.Demand
				l.resident = append(l.resident, Home{Digest: m.digest, Parts: []HomePart{part}})
			}
		}
	}
	if !l.held {
		l.resident = c.mainCopies(m, l.resident, demand)
	}
	if count > 0 && len(stages) == count { // the report of a stage may lag behind the head's
		l.resident = append(l.resident, Home{Digest: m.digest, Parts: append([]HomePart{{Node: head}}, stages...)})
	}
	if l.held = l.held && len(l.resident) > 0; m.split != nil {
		l.options = l.options[:min(1, len(l.options))] // the lowest id becomes the head
	}
	if l.before != nil {
		engine := l.before.Parts[0].Node
		slices.SortStableFunc(l.options, func(a, b Home) int { return prefer(a.Parts[0].Node == engine, b.Parts[0].Node == engine) })
		if slices.ContainsFunc(l.before.Parts, func(p HomePart) bool { return c.host(p.Node) == nil }) || c.host(engine).file(m.digest) == nil {
			l.before = nil
		} else if m.split != nil && len(l.before.Parts) > 1 { // other cuts need other slices
			l.options = slices.Insert(l.options, 0, Home{Digest: m.digest, Parts: l.before.Parts})
		}
	}
	if m.split == nil {
		c.sortBySpeed(l)
		slices.SortStableFunc(l.options, func(a, b Home) int { return cmp.Compare(c.unrest(a), c.unrest(b)) })
	}
	if m.split == nil && hasGPU {
		slices.SortStableFunc(l.options, func(a, b Home) int { return prefer(a.onGPU(), b.onGPU()) })
	}
	return l
}

func (n *site) mayBeHome() bool { return !n.Legacy && !n.PrefillOnly }

// suits reports whether a node that has a model's file could be its home. gpu says that the model
// has to live on a GPU.
func (n *site) suits(m *clusterModel, f *ClusterFile, gpu bool) bool {
	if m.split != nil {
		return !n.Legacy && !n.asleep
	}
	onGPU := f.GPUBytes > f.HostBytes
	return n.mayBeHome() && f.HostBytes+f.GPUBytes > 0 && (onGPU || !gpu)
}

// unrest is what a home costs in waking: 0 on a node that stays on, and 2 on one that sleeps now.
func (c *cluster) unrest(h Home) int {
	switch n := c.host(h.Parts[0].Node); {
	case n.asleep:
		return 2
	case n.MaySleep:
		return 1
	}
	return 0
}

// hasCalmer reports whether a model could also live on a node that needs less waking than a home.
func (c *cluster) hasCalmer(l *lodger, h Home) bool {
	return l.split == nil && len(l.options) > 0 && c.unrest(l.options[0]) < c.unrest(h)
}

// settle keeps the homes that models are at or on their way to, and then moves the home of each
// other resident to where it is, as long as all still fit.
func (c *cluster) settle(all []*lodger) Homes {
	held, fixed := map[*lodger]Home{}, map[*lodger]Home{}
	for _, l := range all {
		switch h := l.before; {
		case l.held:
			held[l], fixed[l] = l.resident[0], l.resident[0]
		case h == nil || c.hasCalmer(l, *h):
		case h.Due, slices.ContainsFunc(l.resident, h.covers), len(l.resident) == 0 && l.demand >= capacity.ExpectedDemand:
			fixed[l] = *h
		}
	}
	homes := c.pack(all, fixed)
	if homes == nil && len(fixed) > len(held) {
		homes, fixed = c.pack(all, held), held
	}
	if homes == nil {
		return nil
	}
	for i, l := range all {
		resident := l.resident
		if h, ok := fixed[l]; ok && slices.ContainsFunc(resident, h.covers) {
			resident = resident[slices.IndexFunc(resident, h.covers):][:1]
			if slices.Equal(h.Parts, resident[0].Parts) {
				continue
			}
		}
		for _, at := range resident {
			if l.split == nil && !l.held && c.unrest(at) > c.unrest(homes[i]) {
				continue
			}
			staying := maps.Clone(fixed)
			staying[l] = at
			if adopted := c.pack(all, staying); adopted != nil {
				homes, fixed = adopted, staying
				break
			}
		}
	}
	for i, l := range all {
		h := &homes[i]
		home := slices.ContainsFunc(l.resident, h.covers)
		h.Due = !home && (len(l.resident) > 0 || l.before != nil && l.before.Due)
		// A hold goes by digest, so it would also protect a model that takes more than its home.
		h.Held = home || !slices.ContainsFunc(l.resident, func(r Home) bool { return len(r.Parts) > 1 || r.Parts[0].Node == h.Parts[0].Node }) && (l.split == nil || h.Due)
	}
	for i := range homes {
		for _, other := range homes {
			for _, p := range other.Parts {
				if other.Due && other.Digest != homes[i].Digest && p.HostBytes+p.GPUBytes > 0 {
					homes[i].Avoid = append(homes[i].Avoid, p.Node)
				}
			}
		}
	}
	return homes
}

// packing is a search for homes.
type packing struct {
	nodes []*site
	free  []capacity.Space // of nodes
	all   []*lodger
	homes Homes // of all; without Parts: not chosen yet
	steps int
}

// pack returns a home for each model, some of which are given, or nil. Pipelines come last in all.
func (c *cluster) pack(all []*lodger, fixed map[*lodger]Home) Homes {
	p := &packing{nodes: c.hosts, all: all, homes: make(Homes, len(all))}
	var spare int64
	for _, n := range c.hosts {
		p.free, spare = append(p.free, n.unpinned), spare+n.unpinned.Bytes()
	}
	for i, l := range all {
		h, ok := fixed[l]
		if spare -= l.size / 2; ok && !p.take(h.Parts) || spare < 0 { // part of a file may stay on disk
			return nil
		}
		p.homes[i] = h
	}
	if !p.search(0) {
		return nil
	}
	for i, l := range all { // the sizes of layers are estimates, so new stages get what is left on their nodes
		if _, given := fixed[l]; given || l.before != nil && slices.Equal(l.before.Parts, p.homes[i].Parts) {
			continue
		}
		for k, part := range p.homes[i].Parts {
			if part.Stage {
				free := p.at(part.Node)
				p.homes[i].Parts[k].HostBytes, p.homes[i].Parts[k].GPUBytes = part.HostBytes+max(0, free.Host), part.GPUBytes+max(0, free.GPU)
				free.Host, free.GPU = 0, 0
			}
		}
	}
	return p.homes
}

func (p *packing) at(id member.ID) *capacity.Space {
	return &p.free[slices.IndexFunc(p.nodes, func(n *site) bool { return n.ID == id })]
}

// take charges parts, unless one of them does not fit. It may then have charged the others.
func (p *packing) take(parts []HomePart) bool {
	for _, part := range parts {
		free := p.at(part.Node)
		if !free.Holds(part.takes()) {
			return false
		}
		*free = free.Minus(part.takes())
	}
	return true
}

// search chooses the homes from the i-th on.
func (p *packing) search(i int) bool {
	if i == len(p.all) {
		return true
	}
	if p.homes[i].Parts != nil {
		return p.search(i + 1)
	}
	before := slices.Clone(p.free)
	for _, h := range p.all[i].options {
		if p.steps++; p.steps > homeSteps {
			break
		}
		fits := true
		if split := p.all[i].split; split != nil && len(h.Parts) == 1 {
			stages := p.stages(split[len(split)-1].layers())
			h.Parts, fits = slices.Concat(h.Parts, stages), stages != nil
		}
		if p.homes[i] = h; fits && p.take(h.Parts) && p.search(i+1) {
			return true
		}
		copy(p.free, before)
	}
	p.homes[i] = Home{}
	return false
}

// stages fills the nodes with a model's layers, GPUs and large gaps first. nil: they do not fit.
func (p *packing) stages(m *capacity.Layers) (parts []HomePart) {
	nodes := slices.DeleteFunc(slices.Clone(p.nodes), func(n *site) bool {
		gpuFull := n.Memory.GPUBytes > 0 && p.at(n.ID).GPU <= 0
		return n.asleep || n.Legacy || gpuFull
	})
	slices.SortStableFunc(nodes, func(a, b *site) int {
		x, y := p.at(a.ID), p.at(b.ID)
		return cmp.Or(cmp.Compare(y.GPU, x.GPU), cmp.Compare(y.Host, x.Host))
	})
	from := 0
	for _, n := range nodes {
		free := *p.at(n.ID)
		if to := m.Fill(from, free); to > from {
			takes := m.Takes(from, to, free.GPU)
			parts, from = append(parts, HomePart{n.ID, true, takes.Host, takes.GPU}), to
		}
	}
	if from < m.Count() {
		return nil
	}
	return parts
}
