package layout

import (
	"cmp"
	"slices"

	"tandem/internal/capacity"
)

// OffloadGain is the share of a request's wait that next saves by computing less on the CPU than now, or
// by more slots. It is negative if next is slower.
func OffloadGain(r LayoutRequest, now, next Layout) float64 {
	return 1 - r.wait(next)/r.wait(now)
}

// wait is Seconds at the speed of the layout's own devices.
func (r LayoutRequest) wait(l Layout) float64 {
	return r.Seconds(l, r.speed(l))
}

// Seconds is the wait for a turn of the request's workload, on devices of some speed.
func (r LayoutRequest) Seconds(l Layout, speed Speed) float64 {
	t := r.Traffic.OrTypical()
	if r.Drafts(l) {
		t.Response /= capacity.DraftGain
	}
	var rounds float64
	t.Streams, rounds = capacity.InSlots(t.Streams, l.Shape.Sequences)
	return rounds * r.Pace(l, speed, r.depth).Wait(t, capacity.Chunk).Seconds()
}

// Rates predicts a layout at a short context and without drafts. machine is the speed of its devices unless
// its GPUs were measured one by one. The result is zero if neither is known.
func (r LayoutRequest) Rates(l Layout, machine Speed) capacity.Rates {
	unmeasured := func(d Device) bool { return slices.Contains(l.Offload.GPUs, d.Name) && !d.Speed.Known() }
	if speed := l.Offload.Speed(); speed.Known() && (!machine.Known() || len(r.gpus()) > 1) && !slices.ContainsFunc(r.Devices, unmeasured) {
		machine = speed
	}
	if !machine.Known() || r.Geometry.Layers == 0 {
		return capacity.Rates{}
	}
	if l.Offload.Layers == 0 && len(r.gpus()) > 0 {
		machine = Speed{Prefill: min(machine.Prefill, capacity.CPUPrefill), Decode: min(machine.Decode, capacity.CPUDecode)}
	}
	return r.Pace(l, machine, 0).Rates()
}

// Drafts reports whether a layout has a prediction head.
func (r LayoutRequest) Drafts(l Layout) bool { return l.Shape.MTP && r.Geometry.MTP != MTPGeometry{} }

// Pace times the tokens of a layout that follow so many others. speed is that of its GPUs, or of the CPU if it uses none.
func (r LayoutRequest) Pace(l Layout, speed Speed, depth int) capacity.Pace {
	p := r.Geometry.part(l, depth)
	switch {
	case l.Offload.Layers == 0:
		p.OnCPU = 0
		p.Copied = 0
	case l.Offload.Shared:
		p.Copied = 0
	case l.Shape.Stock:
		p.Copied *= 1 + (mappedCopy-1)*r.mappedShare(l)
	}
	return p.Pace(speed, l.Shape.MicroBatch)
}

// Speed converts the tokens per second that all these layers have reached on one device.
func (g Geometry) Speed(decode, prefill float64) Speed {
	return g.part(Layout{Offload: Offload{Layers: g.Layers + 1}}, 0).Speed(decode, prefill)
}

// BytesRead is the weights that a generated token reads.
func (g Geometry) BytesRead() float64 {
	p := g.part(Layout{}, 0)
	return p.Weights + p.Output
}

// part is what a layout computes for a token that follows so many others.
func (g Geometry) part(l Layout, depth int) capacity.Part {
	layers := g.PerLayer
	if layers == nil {
		g.OutputBytes = g.WeightBytes / int64(g.Layers+1)
		layers = slices.Repeat([]LayerGeometry{{WeightBytes: g.OutputBytes}}, g.Layers)
	}
	p := capacity.Part{Output: float64(max(g.OutputBytes, 1)), Layers: g.Layers, Activation: 4 * g.Embedding}
	if l.Offload.Layers <= g.Layers {
		p.OnCPU = p.Output
	}
	for i, layer := range layers {
		experts := float64(layer.ExpertBytes) * cmp.Or(g.ExpertsRead, typicalExpertsRead)
		weights := float64(layer.WeightBytes-layer.ExpertBytes) + experts
		kv := g.kvRead(i, l.Shape.KVType, depth)
		p.Weights += weights
		p.KV += kv
		p.Experts += float64(layer.ExpertBytes)
		switch {
		case i < len(layers)-l.Offload.Layers:
			p.OnCPU += weights + kv
			p.Copied += float64(layer.WeightBytes)
		case i < l.Shape.CPUExperts:
			p.OnCPU += experts
			p.Copied += float64(layer.ExpertBytes)
		}
	}
	return p
}

const (
	// typicalExpertsRead stands for an unknown Geometry.ExpertsRead.
	typicalExpertsRead = 1.0 / 8
	// mappedCopy is how many times as long a GPU takes to copy weights that are not page-locked.
	mappedCopy = 2
)

// kvRead is the bytes of a layer's KV that a token reads after so many others.
func (g Geometry) kvRead(layer int, kvType string, depth int) float64 {
	if layer >= len(g.KVHeads) {
		return 0
	}
	if layer < len(g.PerLayer) && g.PerLayer[layer].Window > 0 {
		depth = min(depth, g.PerLayer[layer].Window)
	}
	bits, _ := KVBits(kvType) // callers have checked it
	return float64(depth) * float64(g.KVHeads[layer]) * float64(g.KeyLength+g.ValueLength) * bits / 8
}

// KVRead is kvRead for all layers.
func (g Geometry) KVRead(kvType string, depth int) (sum float64) {
	for i := range g.KVHeads {
		sum += g.kvRead(i, kvType, depth)
	}
	return sum
}

// Retimed returns a Dedicated layout with the speeds that the GPUs of r have now.
func (r LayoutRequest) Retimed(l Layout) Layout {
	gpus := slices.DeleteFunc(r.gpus(), func(d Device) bool { return !slices.Contains(l.Offload.GPUs, d.Name) })
	if len(gpus) != len(l.Offload.GPUs) || l.Offload.pace == (pace{}) {
		return l
	}
	slices.SortFunc(gpus, func(a, b Device) int {
		return slices.Index(l.Offload.GPUs, a.Name) - slices.Index(l.Offload.GPUs, b.Name)
	})
	split := l.Offload.Split
	if split == nil {
		split = []int{l.Offload.Layers}
	}
	costs, _, _ := r.Geometry.withMTP(l.Shape).wholeCosts(l.Shape) // l was planned with this KV type
	l.Offload.pace = splitter{costs: costs, output: true}.describe(gpus, split, l.Offload.Overlap).pace
	return l
}

// Held is the least and the most memory that a loaded layout holds on a GPU: its weights and KV, and
// those with its buffers and the driver's.
func (l Layout) Held(gpu string) (least, most int64) {
	i := slices.Index(l.Offload.GPUs, gpu)
	switch {
	case i < 0:
		return 0, 0
	case l.Offload.Split != nil:
		least = l.Memory.Device / int64(l.Offload.Layers) * int64(l.Offload.Split[i])
	default:
		least = l.Memory.Device / int64(len(l.Offload.GPUs))
	}
	if len(l.Offload.GPUs) > 1 { // layers differ in size
		return least - least/8, least + least/8 + l.Memory.Compute + gpuReserve
	}
	return least, least + l.Memory.Compute + gpuReserve
}
