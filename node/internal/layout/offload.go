package layout

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
)

// Device is a compute device that the model's layers may run on.
type Device struct {
	Name        string `json:"name"`
	Description string `json:"description"`
	Kind        string `json:"kind"`         // cpu, gpu, igpu, accel
	ID          string `json:"id,omitempty"` // on the bus; "" where the backend does not know
	FreeBytes   int64  `json:"free_bytes"`
	TotalBytes  int64  `json:"total_bytes"`
	// ReservedBytes is the part of an integrated GPU's TotalBytes that the BIOS withholds from the host.
	ReservedBytes int64 `json:"reserved_bytes,omitempty"`
	// Speed is measured where a machine has different GPUs.
	Speed Speed `json:"speed,omitzero"`
}

// Offload is which layers of a model go to GPUs, and to which.
type Offload struct {
	GPUs   []string // names of devices; none: the CPU computes everything
	Layers int      // the output layer counts as one
	Shared bool     // the GPUs use the memory of the host
	Reason string   // for people
	Split  []int    // layers on each of several GPUs; nil: in proportion to their free memory
	// Overlap is that of engine.LoadOptions.
	Overlap bool
	// Tensor is set where a trial has chosen the split mode of that name, and not the owner.
	Tensor bool

	pace     pace
	overfull bool // an explicit number of layers exceeds the free memory
}

// gpuReserve stays free on each GPU that is used, beside what is estimated: for
// buffers of its driver, compiled kernels, and a desktop.
const gpuReserve = 512 << 20

// ContextBytes is what each further process takes of a GPU before it allocates anything. That of
// the first one is a part of gpuReserve.
const ContextBytes = 256 << 20

// PlaceLayers chooses the GPUs on which a typical request waits least for what s wants of a model.
// If s wants all layers and all GPUs together are too small, as many go there as fit.
func PlaceLayers(g Geometry, s Shape, devices []Device) (Offload, error) {
	return LayoutRequest{Geometry: g, Devices: devices}.placeLayers(s)
}

func (r LayoutRequest) placeLayers(s Shape) (Offload, error) {
	g := r.Geometry
	all := g.Layers + 1
	gpus := r.gpus()
	if s.GPULayers == 0 || len(gpus) == 0 {
		_, err := EstimateMemory(g, s)
		return Offload{}, err
	}
	costs, need, err := g.wholeCosts(s)
	if err != nil {
		return Offload{}, err
	}
	want := min(s.GPULayers, all)
	if want < 0 {
		want = all
	}
	layers := func(n int) splitter {
		return splitter{costs: offloadedCosts(costs, n), output: n == all, reserve: s.gpuBuffers(need), traffic: r.Traffic.OrTypical()}
	}
	if s.GPULayers < 0 && layers(all).fill(gpus, 0, math.Inf(1)) == nil {
		want = sort.Search(all, func(n int) bool { return layers(n+1).fill(gpus, 0, math.Inf(1)) == nil })
	}
	split, shared := layers(want), gpus[0].Kind == "igpu"
	if want == all && !shared && len(gpus) > 1 && r.canOverlap(s) {
		split.overlap = g.overlapBytes(s)
		split.spread = !r.FewestGPUs && !r.Minimal && g.WeightBytes >= spreadMin
	}
	chosen := r.chooseGPUs(split, gpus)
	chosen.Layers = want
	chosen.Shared = shared
	chosen.Reason = offloadReason(chosen, all, need, gpus)
	return chosen, nil
}

// wholeCosts returns the costs of all layers, and the memory of a shape that has them all on GPUs.
func (g Geometry) wholeCosts(s Shape) ([]layerCost, Memory, error) {
	all := g.Layers + 1
	whole := s
	whole.GPULayers = all
	need, err := EstimateMemory(g, whole)
	if err != nil {
		return nil, need, err
	}
	if g.PerLayer != nil {
		return layerCosts(g, s), need, nil
	}
	encoder := s.gpuEncoderBytes(g)
	costs := slices.Repeat([]layerCost{{weights: float64((need.Device - encoder) / int64(all))}}, all)
	costs[all-1].weights += float64(encoder)
	return costs, need, nil
}

// chooseGPUs leaves the division to llama.cpp if the layers do not fit, or the GPUs share each layer.
func (r LayoutRequest) chooseGPUs(s splitter, gpus []Device) (o Offload) {
	filled := s.fill(gpus, 0, math.Inf(1))
	if len(s.costs) == 0 || filled != nil && !r.AllGPUs {
		return s.fastest(gpus)
	}
	o.overfull = filled == nil
	for i, d := range gpus {
		if needed := i < len(filled) && filled[i] > 0; o.overfull || needed || d.FreeBytes > 2*s.reserve {
			o.GPUs = append(o.GPUs, d.Name)
		}
	}
	return o
}

// gpus are the UsableGPUs that the request allows.
func (r LayoutRequest) gpus() []Device {
	return slices.DeleteFunc(UsableGPUs(r.Devices), func(d Device) bool { return r.GPUs != nil && !slices.Contains(r.GPUs, d.Name) })
}

// freeBytes is the free memory of the named devices.
func freeBytes(devices []Device, names []string) (free int64) {
	for _, d := range devices {
		if slices.Contains(names, d.Name) {
			free += d.FreeBytes
		}
	}
	return free
}

// UsableGPUs are the GPUs that a model may be divided among, each with a measured or assumed
// speed. The fastest come first, and of those the one with the most free memory. Those that use the
// memory of the host count only where there is no other, and a GPU that two backends see counts once.
func UsableGPUs(devices []Device) []Device {
	var out []Device
	for _, kind := range []string{"gpu", "igpu"} {
		for _, d := range devices {
			known := d.ID != "" && slices.ContainsFunc(out, func(o Device) bool { return o.ID == d.ID })
			if d.Kind == kind && !known {
				out = append(out, d)
			}
		}
		if len(out) > 0 {
			break
		}
	}
	assumed := assumedSpeed(out)
	for i := range out {
		if !out[i].Speed.Known() {
			out[i].Speed = assumed
		}
	}
	slices.SortStableFunc(out, func(a, b Device) int {
		return cmp.Or(cmp.Compare(a.Speed.Turn(), b.Speed.Turn()), cmp.Compare(b.FreeBytes, a.FreeBytes))
	})
	return out
}

// offloadReason says in words where layers go and why there.
func offloadReason(o Offload, all int, need Memory, gpus []Device) string {
	if len(o.GPUs) == 0 {
		return fmt.Sprintf("no layer fits on a GPU: %s has %s free", gpus[0].Name, size(gpus[0].FreeBytes))
	}
	layers := fmt.Sprintf("%d of %d layers", o.Layers, all)
	if o.Layers == all {
		layers = fmt.Sprintf("all %d layers", all)
	}
	text := fmt.Sprintf("%s on %s; the model takes %s there, %s are free", layers, strings.Join(o.GPUs, " and "), size(need.Device), size(freeBytes(gpus, o.GPUs)))
	if o.Overlap {
		text += "; they prefill at the same time"
	}
	if len(o.GPUs) == 1 && len(gpus) > 1 && o.Layers == all {
		text += "; other GPUs are left to replicas and other models"
	}
	return text
}

// GPUCapacity is what models may take together on GPUs with memory of their own.
func GPUCapacity(devices []Device) int64 {
	var sum int64
	for _, d := range UsableGPUs(devices) {
		if d.Kind == "gpu" {
			sum += max(0, d.TotalBytes-gpuReserve)
		} else {
			sum += max(0, d.ReservedBytes-gpuReserve)
		}
	}
	return sum
}
