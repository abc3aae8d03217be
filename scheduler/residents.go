package scheduler

import (
	"slices"
	"strings"

	"tandem/internal/capacity"
	"tandem/internal/presence"
)

// Memory is a node's memory for models, and what it holds.
type Memory struct {
	HostBytes int64 `json:"host_bytes"`
	GPUBytes  int64 `json:"gpu_bytes,omitempty"`
	// RAMBytes is the machine's RAM, within the limits set for the node; 0 if unknown. Unlike HostBytes,
	// it does not change with what other programs take.
	RAMBytes int64 `json:"ram_bytes,omitempty"`
	// Residents are in the order in which the node would evict them.
	Residents []Occupant `json:"residents"`
}

// OccupantKind says what a Occupant is.
type OccupantKind string

// The kinds of residents.
const (
	OccupantModel      OccupantKind = "model"      // an engine that generates
	OccupantEmbeddings OccupantKind = "embeddings" // an engine that embeds or reranks
	OccupantPipeline   OccupantKind = "pipeline"   // the head of a pipeline, whose memory is in its stages
	OccupantStage      OccupantKind = "stage"
	OccupantReplica    OccupantKind = "replica" // a further copy of an engine on a spare GPU of its node
)

// Occupant is an engine or a pipeline stage in a node's memory.
type Occupant struct {
	Name      string       `json:"name"`
	Digest    string       `json:"digest,omitempty"`
	Kind      OccupantKind `json:"kind"`
	HostBytes int64        `json:"host_bytes"`
	GPUBytes  int64        `json:"gpu_bytes,omitempty"`
	LoadMs    float64      `json:"load_ms,omitempty"` // as measured; 0: not known
	Demand    float64      `json:"demand,omitempty"`  // requests per second, over about DemandSeconds
	Loading   bool         `json:"loading,omitempty"`
	Busy      bool         `json:"busy,omitempty"` // a request is using it
	Held      bool         `json:"held,omitempty"` // by a negative keep_alive
	Pinned    bool         `json:"pinned,omitempty"`
	Planned   bool         `json:"planned,omitempty"`
	Reason    string       `json:"reason,omitempty"` // why it was loaded
}

// EstimatedLoadMs is the time to load so many bytes, where that was never measured.
func EstimatedLoadMs(bytes int64) float64 { return capacity.LoadMs(0, bytes) }

// DemandSeconds is the time constant with which demand decays.
const DemandSeconds = capacity.DemandSeconds

// An eviction costs the reload of what it displaces, times a weight: capacity.Weight, or idleWeight
// if that is more, plus the weights of its holds.
const (
	idleWeight    = 0.1
	plannedWeight = 1
	heldWeight    = 20
	pinnedWeight  = 100
	// wantedWeight is the weight from which a model is expected back.
	wantedWeight = 0.5
)

// Eviction is the cost of displacing some residents.
type Eviction struct {
	Ms float64
	// WantedMs is the part of Ms for models that are expected back: held ones, and
	// those in demand on their node.
	WantedMs float64
	Models   []string // for people
	swaps    int      // the least number of nodes that load the wanted models again
	swapMs   float64  // of one swap: the reload of the wanted models that are in use, and what that displaces
}

func (e Eviction) String() string { return strings.Join(e.Models, " and ") }

// Residency is the memory of all nodes that serve.
type Residency []Memory

// Evicting is the cost of displacing some of these residents.
func (all Residency) Evicting(victims []Occupant) (e Eviction) {
	for i, v := range victims {
		name := v.Name
		if v.ofPipeline() {
			name = "the pipeline of " + name
		}
		if v.Kind == OccupantReplica {
			name = "a GPU replica of " + name
		}
		named := slices.Contains(e.Models, name)
		if named && v.ofPipeline() { // its head, or another stage
			continue
		}
		ms, weight := all.reload(v, victims[:i+1]...) // of several copies, only the last is missed
		if e.Ms += ms * weight; weight >= wantedWeight {
			e.WantedMs += ms * weight
			if !v.unused() {
				e.swapMs += ms
			}
			if e.swaps++; v.ofPipeline() {
				e.swaps++
			}
		}
		if !named {
			e.Models = append(e.Models, name)
		}
	}
	return e
}

// reload is the time to bring a resident back, and how much that counts. going are all
// that are displaced, this one included.
func (all Residency) reload(v Occupant, going ...Occupant) (ms, weight float64) {
	ms = v.loadMs()
	copies, others := 0, 0.0 // that stay, and their demand
	for _, r := range going {
		if r.sameFile(v) && r.Kind == v.Kind {
			copies--
			others -= r.Demand
		}
	}
	if v.Kind == OccupantReplica {
		return ms, idleWeight
	}
	stages := 0.0
	for i := range all {
		for _, r := range all[i].Residents {
			switch {
			case !r.sameFile(v):
			case r.ofPipeline() && v.ofPipeline(): // one stage takes all others with it
				if r.Kind == OccupantStage {
					stages += r.loadMs()
				}
				ms, v.Demand = max(ms, stages, r.loadMs()), max(v.Demand, r.Demand)
				v.Held, v.Pinned, v.Planned = v.Held || r.Held, v.Pinned || r.Pinned, v.Planned || r.Planned
				v.Busy = v.Busy || r.Busy || r.Loading
			case r.Kind == v.Kind:
				copies++
				others += r.Demand
			}
		}
	}
	others = max(0, others) // the parts of a pipeline are no copies

	// A load alone is no demand: the request that began it, if any, has been counted.
	if v.Busy {
		v.Demand = max(v.Demand, 1.0/DemandSeconds)
	}
	// A copy is missed by what its requests add to those of the copies that stay.
	weight = max(capacity.Weight(others+v.Demand)-capacity.Weight(others), idleWeight)
	isSpare := copies > 0 && v.unused() // the home follows to another copy
	switch {
	case v.Pinned:
		weight += pinnedWeight
	case v.Held:
		weight += heldWeight
	case v.Planned && !isSpare:
		weight += plannedWeight
	}
	return ms, weight
}

// loadMs trusts the last load. If that found the file in the page cache, a reload after a swap will too.
func (r Occupant) loadMs() float64 {
	if r.LoadMs > 0 {
		return max(r.LoadMs, EstimatedLoadMs(0))
	}
	return EstimatedLoadMs(r.takes().Bytes())
}

func (r Occupant) takes() capacity.Space {
	return Placement{HostBytes: r.HostBytes, GPUBytes: r.GPUBytes, Stage: r.Kind == OccupantStage}.takes()
}

func (r Occupant) ofPipeline() bool { return r.Kind == OccupantStage || r.Kind == OccupantPipeline }

func (r Occupant) sameFile(o Occupant) bool {
	return r.Digest == o.Digest && (r.Digest != "" || r.Name == o.Name)
}

// Free is the memory that no resident takes.
func (m Memory) Free() (host, gpu int64) {
	host, gpu = m.HostBytes, m.GPUBytes
	for _, r := range m.Residents {
		host, gpu = host-r.HostBytes, gpu-r.GPUBytes
	}
	return host, gpu
}

// Displaced are the residents that have to go for a load of so many bytes.
func (m Memory) Displaced(host, gpu int64) (victims []Occupant) {
	return m.victims(capacity.Space{Host: host, GPU: gpu}, 0)
}

func (m Memory) victims(need capacity.Space, maxModels int) []Occupant {
	victims, _ := capacity.Victims(capacity.Node{Space: m.space(maxModels)}, need, m.Residents, Occupant.takes)
	return victims
}

// space is that of the empty node. A maxModels of 0 is no limit.
func (m Memory) space(maxModels int) capacity.Space {
	if maxModels <= 0 {
		maxModels = capacity.Unlimited
	}
	return capacity.Space{Host: m.HostBytes, GPU: m.GPUBytes, Engines: maxModels}
}

// eviction is what loading the request's model costs the other models of a node. One that comes back
// displaces this model in turn, so its load counts again.
func (c *costs) eviction(n candidate) Eviction {
	if len(n.model.Evicts) == 0 {
		return Eviction{}
	}
	if c.residency == nil {
		c.residency = c.s.residency()
	}
	e := c.residency.Evicting(n.model.Evicts)
	if e.swapMs > 0 {
		e.Ms += n.model.LoadMs
		e.WantedMs += n.model.LoadMs
		e.swapMs += n.model.LoadMs
	}
	return e
}

func (s *State) residency() Residency {
	all := make(Residency, 0, len(s.Nodes))
	for i := range s.Nodes {
		if presence.Of(s.Nodes[i].State).TakesRequests {
			all = append(all, s.Nodes[i].Memory)
		}
	}
	return all
}

// evictsModels reports whether a load would displace more than GPU replicas.
func (m *Model) evictsModels() bool {
	return slices.ContainsFunc(m.Evicts, func(r Occupant) bool { return r.Kind != OccupantReplica })
}

// evictsUsed reports whether a load would displace a model that does not give way to it.
func (m *Model) evictsUsed() bool {
	return slices.ContainsFunc(m.Evicts, func(r Occupant) bool { return r.Kind != OccupantReplica && !r.unused() })
}

// resident reports whether a request would cause no load.
func (m *Model) resident() bool { return m.LoadMs <= 0 || m.Loading }
