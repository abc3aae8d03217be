package scheduler

import (
	"math"
	"slices"
	"strings"

	"tandem/internal/presence"
)

// Memory is a node's memory for models, and what it holds.
type Memory struct {
	HostBytes int64 `json:"host_bytes"`
	GPUBytes  int64 `json:"gpu_bytes,omitempty"`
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

// loadRate is the assumed speed of loading, in bytes per second: a SATA disk.
const loadRate = 400 << 20

// EstimatedLoadMs is the time to load so many bytes, where that was never measured.
func EstimatedLoadMs(bytes int64) float64 { return 500 + float64(bytes)/loadRate*1000 }

// DemandSeconds is the time constant with which demand decays.
const DemandSeconds = 300

// An eviction costs the reload of what it displaces, times a weight: log2(1 + the requests of
// the last DemandSeconds), or idleWeight if that is more, plus the weights of its holds.
const (
	idleWeight    = 0.1
	plannedWeight = 1
	heldWeight    = 20
	pinnedWeight  = 100
	// sparedShare is what counts of the demand for a model that stays loaded on another node.
	sparedShare = 0.2
	// wantedWeight is the weight from which a model is expected back.
	wantedWeight = 0.5
	// furtherCopy multiplies the cost of displacing a wanted model for one that is loaded
	// elsewhere. Otherwise a moment's queue would start two models swapping.
	furtherCopy = 10
)

// Eviction is the cost of displacing some residents.
type Eviction struct {
	Ms float64
	// WantedMs is the part of Ms for models that are expected back: held ones, and the last
	// copy of those in demand.
	WantedMs float64
	Models   []string // for people
	swaps    int      // the least number of nodes that load the wanted models again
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
	ms, copies := v.loadMs(), 0 // that stay
	for _, r := range going {
		if r.sameFile(v) && r.Kind == v.Kind {
			copies--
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
			}
		}
	}
	requests := max(0, v.Demand) * DemandSeconds
	if v.Busy || v.Loading {
		requests = max(requests, 1)
	}
	if weight = math.Log2(1 + requests); copies > 0 && !v.ofPipeline() {
		weight = min(weight*sparedShare, wantedWeight*0.9)
	}
	weight = max(weight, idleWeight)
	switch {
	case v.Pinned:
		weight += pinnedWeight
	case v.Held:
		weight += heldWeight
	case v.Planned:
		weight += plannedWeight
	}
	return ms, weight
}

// loadMs is never below the estimate: the last load may have found the file in the page cache.
func (r Occupant) loadMs() float64 {
	return max(r.LoadMs, EstimatedLoadMs(max(0, r.HostBytes)+max(0, r.GPUBytes)))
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
	freeHost, freeGPU := m.Free()
	for _, r := range m.Residents {
		if host > max(0, freeHost) && r.HostBytes > 0 || gpu > max(0, freeGPU) && r.GPUBytes > 0 {
			victims, freeHost, freeGPU = append(victims, r), freeHost+r.HostBytes, freeGPU+r.GPUBytes
		}
	}
	for i := len(victims) - 2; i >= 0; i-- { // a small one need not go beside a large one
		if r := victims[i]; host <= max(0, freeHost-r.HostBytes) && gpu <= max(0, freeGPU-r.GPUBytes) {
			victims, freeHost, freeGPU = slices.Delete(victims, i, i+1), freeHost-r.HostBytes, freeGPU-r.GPUBytes
		}
	}
	return victims
}

// eviction is what loading the request's model costs the other models of a node.
func (c *costs) eviction(n candidate) Eviction {
	if len(n.model.Evicts) == 0 {
		return Eviction{}
	}
	if c.residency == nil {
		c.residency = c.s.residency()
	}
	e := c.residency.Evicting(n.model.Evicts)
	if slices.ContainsFunc(c.field, func(o candidate) bool { return o.model.resident() }) {
		e.Ms, e.WantedMs = e.Ms+(furtherCopy-1)*e.WantedMs, furtherCopy*e.WantedMs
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

// resident reports whether a request would cause no load.
func (m *Model) resident() bool { return m.LoadMs <= 0 || m.Loading }
