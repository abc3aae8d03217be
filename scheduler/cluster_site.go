package scheduler

import (
	"slices"

	"tandem/internal/capacity"
)

// site is a node with what a plan in the making has left of it.
type site struct {
	*ClusterNode
	free         capacity.Space // beside all placements
	unpinned     capacity.Space // beside pins
	disk, budget int64
	busy         bool // it serves requests, or is about to
	asleep       bool
}

func (p Placement) takes() capacity.Space {
	s := capacity.Space{Host: p.HostBytes, GPU: p.GPUBytes}
	if !p.Stage {
		s.Engines = 1
	}
	return s
}

func newSite(node *ClusterNode) *site {
	empty := node.Memory.space(node.MaxModels)
	n := &site{ClusterNode: node, disk: node.Disk, budget: node.Budget, free: empty, unpinned: empty}
	for _, r := range node.Memory.Residents {
		if r.Kind != OccupantReplica { // spare memory, which any load gets
			n.free = n.free.Minus(r.takes())
		}
		n.busy = n.busy || r.Busy || r.Loading
	}
	return n
}

func (n *site) charge(p Placement) {
	if p.Kind == PlacedPin {
		n.unpinned = n.unpinned.Minus(p.takes())
	}
	if !p.Loaded {
		n.free = n.free.Minus(p.takes())
	}
}

// file is nil if the node lacks it.
func (n *site) file(digest string) *ClusterFile {
	if i := slices.IndexFunc(n.Files, func(f ClusterFile) bool { return f.Digest == digest }); i >= 0 {
		return &n.Files[i]
	}
	return nil
}

// holds reports whether a model is loaded here, or loading.
func (n *site) holds(digest string) bool {
	return slices.ContainsFunc(n.Memory.Residents, func(r Occupant) bool { return r.Digest == digest })
}

// placement is a model on this node: as it is loaded, or else whole. A node without the file is
// taken to fill its GPUs first.
func (n *site) placement(m *clusterModel, kind PlacementKind) Placement {
	p := Placement{Model: m.name, Digest: m.digest, Node: n.ID, Kind: kind}
	for _, r := range n.Memory.Residents {
		if r.Digest == m.digest && r.Kind != OccupantPipeline && r.Kind != OccupantReplica {
			p.Loaded, p.Stage = true, p.Stage || r.Kind == OccupantStage
			p.HostBytes, p.GPUBytes = p.HostBytes+r.HostBytes, p.GPUBytes+r.GPUBytes
		}
	}
	switch f := n.file(m.digest); {
	case p.Loaded:
	case f != nil:
		p.HostBytes, p.GPUBytes = f.HostBytes, f.GPUBytes
	case n.Memory.GPUBytes == 0 && m.onCPU > 0:
		p.Copy = true
		p.HostBytes = m.onCPU
	default:
		p.Copy, p.GPUBytes = true, min(m.footprint, n.Memory.GPUBytes)
		p.HostBytes = m.footprint - p.GPUBytes
	}
	return p
}

// accepts reports whether the plan may put a model here whole, memory aside.
func (n *site) accepts(p Placement) bool {
	return !n.Legacy && !p.Stage && (p.Loaded || p.HostBytes+p.GPUBytes > 0 && n.Failed[p.Digest] == "")
}

// onGPU reports whether most of a placement is on GPUs.
func (p Placement) onGPU() bool { return p.GPUBytes > p.HostBytes }

// offGPU is a placement with all of its memory in RAM.
func (p Placement) offGPU() Placement {
	p.HostBytes, p.GPUBytes = p.HostBytes+p.GPUBytes, 0
	return p
}

// prefer orders what has a quality before what lacks it.
func prefer(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// pipeline plans the stages of a split model in some space of some nodes.
func (c *cluster) pipeline(m *clusterModel, kind PlacementKind, nodes []*site, in func(*site) capacity.Space) (stages []Placement, err error) {
	var input StageInput
	for _, n := range nodes {
		s := in(n)
		node := StageNode{ID: n.ID, Name: n.Name, Memory: s.Host}
		if n.Memory.GPUBytes > 0 {
			node.GPU, node.Memory, node.Offload = true, s.GPU, s.Host
		}
		input.Nodes, input.Residency = append(input.Nodes, node), append(input.Residency, n.Memory)
	}
	var plan StagePlan
	for _, input.Model = range m.split {
		input.Model.Chunk = capacity.Chunk
		if plan, err = PlanStages(input); err == nil {
			break
		}
	}
	for _, st := range plan.Stages {
		takes := st.takes(input.Model.layers(), c.node(st.Node).Memory.GPUBytes > 0)
		stages = append(stages, Placement{Model: m.name, Digest: m.digest, Node: st.Node, Kind: kind, Stage: true, HostBytes: takes.Host, GPUBytes: takes.GPU})
	}
	return stages, err
}

// sites lists the nodes that qualify.
func (c *cluster) sites(qualifies func(*site) bool) []*site {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *site) bool { return !qualifies(n) })
}
