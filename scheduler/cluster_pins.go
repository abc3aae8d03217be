package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tandem/internal/capacity"
)

// placePins begins a plan. Pins stay where they are, unless packing them anew meets more of them.
func placePins(in *ClusterInput) *cluster {
	kept, missing := packPins(in, true)
	if missing > 0 {
		if packed, fewer := packPins(in, false); fewer < missing {
			return packed
		}
	}
	return kept
}

// packPins places those pins first that have the least choice, and counts the replicas that find
// no node.
func packPins(in *ClusterInput, stay bool) (c *cluster, missing int) {
	c = newCluster(in)
	placed := func(pin Pin) bool {
		return stay && slices.ContainsFunc(in.Previous.Of(pin.Digest), func(p Placement) bool { return p.Kind == PlacedPin })
	}
	size := func(pin Pin) int64 { return cmp.Or(c.model(pin.Digest), &clusterModel{}).size }
	pins := slices.SortedStableFunc(slices.Values(in.Pins), func(a, b Pin) int {
		return cmp.Or(prefer(placed(a), placed(b)), prefer(len(a.Nodes) > 0, len(b.Nodes) > 0), cmp.Compare(size(b), size(a)), cmp.Compare(a.Model, b.Model))
	})
	for _, pin := range pins {
		c.plan.Pinned[pin.Model] = pin.Digest
		lacks, why := 1, "no reachable node has the model"
		switch m := c.model(pin.Digest); {
		case m == nil:
		case m.split != nil:
			lacks, why = c.pinPipeline(m, pin)
		default:
			lacks, why = c.pinWhole(m, pin, stay)
		}
		if lacks > 0 {
			c.plan.Unmet[pin.Model], missing = why, missing+lacks
		}
	}
	return c, missing
}

func (pin Pin) allows(n *site) bool { return len(pin.Nodes) == 0 || slices.Contains(pin.Nodes, n.ID) }

// wasPinned returns the former placement of a pin, or nil.
func (c *cluster) wasPinned(p Placement) *Placement {
	if before := c.in.Previous.On(p.Node, p.Digest); before != nil && before.Kind == PlacedPin {
		return before
	}
	return nil
}

// displaced reports whether a pin lost its memory to models that are still in use. Loading it
// again would make them swap.
func (c *cluster) displaced(p Placement) bool {
	before := c.wasPinned(p)
	if before == nil || before.Copy || before.Load && !c.wasLoaded(*before) {
		return false
	}
	return c.contested(p)
}

// contested reports whether models that are in use need the memory of a placement.
func (c *cluster) contested(p Placement) bool {
	n := c.node(p.Node)
	if p.Loaded {
		return false
	}
	if slices.ContainsFunc(n.Files, func(f ClusterFile) bool { // it swaps with others there, and will be back
		pinned := slices.ContainsFunc(c.in.Pins, func(pin Pin) bool { return pin.Digest == f.Digest })
		return !pinned && f.Demand >= capacity.ExpectedDemand && f.HostBytes+f.GPUBytes > n.unpinned.Bytes()-p.HostBytes-p.GPUBytes && !c.loadedAnywhere(f.Digest)
	}) {
		return true
	}
	if n.free.Holds(p.takes()) {
		return false
	}
	return slices.ContainsFunc(n.Memory.victims(p.takes(), n.MaxModels), func(r Occupant) bool {
		m := c.model(r.Digest)
		inUse := r.Busy || r.Loading || r.Demand >= capacity.ExpectedDemand || r.Kind == OccupantStage && m != nil && m.demand >= capacity.ExpectedDemand
		return inUse && !r.Pinned
	})
}

// roomOnGPU reports whether a pin would run on a GPU that neither a model in use nor another pin needs.
func (c *cluster) roomOnGPU(p Placement) bool {
	n := c.node(p.Node)
	evictsPin := !p.Loaded && slices.ContainsFunc(n.Memory.victims(p.takes(), n.MaxModels), func(r Occupant) bool { return r.Pinned })
	return p.onGPU() && !evictsPin && !c.contested(p)
}

func (c *cluster) loadedAnywhere(digest string) bool {
	return slices.ContainsFunc(c.nodes, func(n *site) bool { return n.placement(c.model(digest), PlacedResident).Loaded })
}

// pinWhole places the replicas of a pin. Those of another name for the same file count.
func (c *cluster) pinWhole(m *clusterModel, pin Pin, stay bool) (lacks int, why string) {
	wanted := cmp.Or(pin.Replicas, len(pin.Nodes), 1)
	var options []Placement
	var refusals []string
	lacks = wanted
	for _, n := range c.sites(pin.allows) {
		p := c.besidePins(n, m)
		if c.plan.On(n.ID, m.digest) != nil {
			lacks--
		} else if refusal := c.refusal(n, m, p); refusal != "" {
			refusals = append(refusals, n.Name+" "+refusal)
		} else {
			options = append(options, p)
		}
	}
	slices.SortStableFunc(options, func(a, b Placement) int {
		x, y := c.node(a.Node), c.node(b.Node)
		tightest := cmp.Compare(x.unpinned.Bytes(), y.unpinned.Bytes())
		if !stay {
			return tightest
		}
		wasA, wasB := c.wasPinned(a) != nil, c.wasPinned(b) != nil
		settledA, settledB := wasA && !a.Copy, wasB && !b.Copy // a node that returns with the file ends a copy
		calmA, calmB := !c.displaced(a), !c.displaced(b)
		gpuA, gpuB := c.roomOnGPU(a), c.roomOnGPU(b)
		// A pin returns to a better node: one that stays on, or else one with room on its GPU.
		better := cmp.Or(prefer(!x.MaySleep, !y.MaySleep), prefer(gpuA, gpuB))
		return cmp.Or(better, prefer(settledA && calmA, settledB && calmB), prefer(a.Loaded, b.Loaded), prefer(calmA && x.free.Holds(a.takes()), calmB && y.free.Holds(b.takes())),
			prefer(settledA, settledB), prefer(a.onGPU(), b.onGPU()), prefer(!a.Copy, !b.Copy), prefer(wasA, wasB), tightest)
	})
	for _, p := range options[:max(0, min(lacks, len(options)))] {
		p.Model, p.Load = pin.Model, !p.Loaded && !p.Copy && !c.displaced(p)
		c.place(p)
		lacks--
	}
	if usable := len(options) + len(refusals); len(refusals) == 0 && len(pin.Nodes) > usable {
		refusals = []string{"some of its nodes are away"}
	} else if len(refusals) == 0 {
		refusals = []string{"there are no more nodes"}
	}
	return lacks, fmt.Sprintf("only %d of %d replicas fit: %s", wanted-lacks, wanted, strings.Join(refusals, "; "))
}

// besidePins is a pin on a node. If other pins fill the GPU, a small model counts as running on the
// CPU, as the node would run it: when that costs a turn less than reloading one of them.
func (c *cluster) besidePins(n *site, m *clusterModel) Placement {
	p := n.placement(m, PlacedPin)
	if p.GPUBytes <= max(0, n.unpinned.GPU) {
		return p
	}
	var reloadMs []float64
	for _, other := range c.plan.Placements {
		if other.Node == n.ID && other.GPUBytes > 0 {
			measured := cmp.Or(n.file(other.Digest), &ClusterFile{}).LoadMs
			reloadMs = append(reloadMs, capacity.LoadMs(measured, other.HostBytes+other.GPUBytes))
		}
	}
	if len(reloadMs) > 0 && capacity.OffloadMs(m.size) < slices.Min(reloadMs) {
		return p.offGPU()
	}
	return p
}

// refusal says why a node cannot take a pin, or is empty.
func (c *cluster) refusal(n *site, m *clusterModel, p Placement) string {
	switch {
	case n.Legacy:
		return "runs an older version of tandem"
	case !p.Loaded && n.Failed[m.digest] != "":
		return "failed: " + n.Failed[m.digest]
	case !n.accepts(p):
		return "cannot load the model whole"
	case n.unpinned.Engines <= 0:
		return fmt.Sprintf("has --max-models %d, all pinned", n.MaxModels)
	case p.Loaded && n.unpinned.Bytes() == n.Memory.HostBytes+n.Memory.GPUBytes:
		return "" // even if other programs have taken memory since
	case !n.unpinned.Holds(p.takes()):
		need, have, where := p.HostBytes, n.unpinned.Host, "memory"
		if p.GPUBytes > max(0, n.unpinned.GPU) {
			need, have, where = p.GPUBytes, n.unpinned.GPU, "GPU memory"
		}
		return fmt.Sprintf("needs %s of %s and has %s that is not pinned", binarySize(need), where, binarySize(max(0, have)))
	case p.Copy && m.size > n.disk && c.wasPinned(p) == nil: // a copy that has begun holds some of the space
		return fmt.Sprintf("needs %s of disk space and has %s", binarySize(m.size), binarySize(max(0, n.disk)))
	}
	return ""
}

// pinPipeline places the stages of a pin. A pipeline that runs on its nodes stays as it is.
func (c *cluster) pinPipeline(m *clusterModel, pin Pin) (lacks int, why string) {
	if pin.Replicas > 1 {
		lacks, why = pin.Replicas-1, "the model is split across nodes, so it has only one replica"
	}
	if len(c.plan.Of(m.digest)) > 0 {
		return lacks, why
	}
	var running []Placement
	var failure string
	for _, n := range c.nodes {
		if n.Legacy && n.file(m.digest) != nil {
			return lacks + 1, n.Name + " may lead its pipeline, and runs an older version of tandem"
		}
		failure = cmp.Or(failure, n.Failed[m.digest])
		if p := n.placement(m, PlacedPin); p.Loaded {
			running = append(running, p)
		}
	}
	possible := func(stages []Placement) bool {
		return len(stages) > 0 && !slices.ContainsFunc(stages, func(p Placement) bool {
			n := c.node(p.Node)
			return n == nil || p.Kind != PlacedPin || !p.Stage || !pin.allows(n) || !n.unpinned.Holds(p.takes())
		})
	}
	stages := running
	if !possible(stages) {
		stages = c.in.Previous.Of(m.digest)
	}
	if !possible(stages) {
		var err error
		nodes := c.sites(func(n *site) bool { return pin.allows(n) && !n.Legacy })
		if stages, err = c.pipeline(m, PlacedPin, nodes, func(n *site) capacity.Space { return n.unpinned }); err != nil {
			return lacks + 1, err.Error()
		}
	}
	load := len(running) == 0
	for i := range stages {
		stages[i].Model, stages[i].Loaded = pin.Model, c.node(stages[i].Node).placement(m, PlacedPin).Loaded
		load = load && !c.displaced(stages[i])
	}
	if load && failure != "" {
		c.plan.Unmet[pin.Model], load = failure, false
	}
	for _, p := range stages {
		p.Load = load
		c.place(p)
	}
	return lacks, why
}
