package layout

import (
	"math"
	"slices"
	"sort"
	"strings"

	"tandem/internal/capacity"
)

const (
	// gpuCost is the share of the wait that each further GPU must save.
	gpuCost = 0.01
	// spreadMin is the bytes of weights below which a step is bound by its launches and by the
	// host, so that further GPUs gain nothing.
	spreadMin = 512 << 20
	// overlapCopies is how often llama.cpp holds the inputs of a micro-batch if GPUs overlap.
	overlapCopies = 4
)

// canOverlap reports whether llama.cpp would overlap dedicated GPUs that hold all layers of a shape.
// Vulkan has one queue for each card, so every export of KV would wait for the last of them.
func (r LayoutRequest) canOverlap(s Shape) bool {
	short := func(l LayerGeometry) bool { return l.Window > 0 && l.Window < capacity.Chunk }
	losesRows := s.CompactWindow && slices.ContainsFunc(r.Geometry.PerLayer, short)
	vulkan := slices.ContainsFunc(r.gpus(), func(d Device) bool { return strings.HasPrefix(d.Name, "Vulkan") })
	return s.Stock && !r.NoOverlap && !vulkan && !r.AllGPUs && s.CPUExperts == 0 && !losesRows
}

// overlapBytes is what the further copies of the masks and the activations take on each GPU.
func (g Geometry) overlapBytes(s Shape) int64 {
	counted := min(g.maskBytes(s), plainMaskBytes*float64(s.attended()))
	return bytes(float64(s.MicroBatch) * (overlapCopies*(g.flashMasks(s)+4*float64(g.Embedding)) - counted))
}

// splitter divides consecutive layers among GPUs.
type splitter struct {
	costs   []layerCost
	output  bool  // the last one is the output layer, which prefill skips
	reserve int64 // bytes that stay free on each GPU
	overlap int64 // further bytes with which they overlap; 0: they cannot
	spread  bool  // overlap may take more GPUs than hold the layers
	traffic Traffic
}

// fastest returns the placement with the shortest wait. gpus are UsableGPUs, and hold the layers.
func (s splitter) fastest(gpus []Device) (best Offload) {
	least := math.Inf(1)
	try := func(gpus []Device, split []int, overlap bool) {
		o := s.describe(gpus, split, overlap)
		wait := o.pace.wait(s.traffic, s.traffic.Streams) * (1 + gpuCost*float64(len(o.GPUs)))
		if split != nil && wait < least {
			best, least = o, wait
		}
	}
	for first := range gpus {
		if first > 0 && gpus[first].Speed == gpus[first-1].Speed { // it only has less memory
			continue
		}
		rest := gpus[first:]
		filled := s.fill(rest, 0, math.Inf(1))
		if filled == nil {
			break
		}
		fewest, most := len(filled), len(filled)
		if fewest > 1 && rest[0].Speed == rest[fewest-1].Speed {
			filled = s.evenMargins(rest[:fewest])
		}
		try(rest, filled, false)
		if s.spread {
			most = len(rest)
		}
		for n := max(fewest, 2); s.overlap > 0 && n <= most; n++ {
			try(rest, s.evenTimes(rest[:n]), true)
			try(rest, s.fill(rest[:n], s.overlap, math.Inf(1)), true)
			try(rest, s.behindFullest(rest[:n]), true)
		}
	}
	return best
}

// fill gives each GPU in turn the layers that fit beside a margin of bytes, and that it prefills
// within so many seconds per token. It returns their number on each GPU up to the last one that
// is needed, or nil if they do not fit.
func (s splitter) fill(gpus []Device, margin int64, seconds float64) []int {
	split := make([]int, 0, len(gpus))
	room, work := -1.0, 0.0
	for i, c := range s.costs {
		for room < c.weights+c.kv || work < s.prefilled(i) {
			if len(split) == len(gpus) {
				return nil
			}
			next := &gpus[len(split)]
			room = float64(next.FreeBytes - s.reserve - margin)
			work = seconds * next.Speed.Prefill
			split = append(split, 0)
		}
		room -= c.weights + c.kv
		work -= s.prefilled(i)
		split[len(split)-1]++
	}
	return split
}

// prefilled is the bytes of a layer that a prompt token reads.
func (s splitter) prefilled(layer int) float64 {
	if s.output && layer == len(s.costs)-1 {
		return 0
	}
	return s.costs[layer].weights
}

// evenMargins leaves the same memory free on each of the GPUs, which hold the layers.
func (s splitter) evenMargins(gpus []Device) []int {
	with := func(mib int) []int { return s.fill(gpus, int64(mib)<<20, math.Inf(1)) }
	return with(sort.Search(int(gpus[0].FreeBytes>>20), func(mib int) bool { return with(mib+1) == nil }))
}

// evenTimes makes the slowest of overlapping GPUs as fast as their memory allows.
func (s splitter) evenTimes(gpus []Device) []int {
	const steps = 4096
	step := sumCosts(s.costs).weights / assumedSpeed(gpus).Prefill / steps
	with := func(n int) []int { return s.fill(gpus, s.overlap, float64(n)*step) }
	return with(sort.Search(steps, func(n int) bool { return with(n) != nil }))
}

// behindFullest fills the first GPU, which is best for decode, and divides the other layers by evenTimes.
func (s splitter) behindFullest(gpus []Device) []int {
	full := s.fill(gpus, s.overlap, math.Inf(1))
	if len(full) < 2 || len(gpus) < 3 {
		return nil
	}
	s.costs = s.costs[full[0]:]
	if rest := s.evenTimes(gpus[1:]); rest != nil {
		return append(full[:1], rest...)
	}
	return nil
}

// describe turns a result of fill into a placement.
func (s splitter) describe(gpus []Device, split []int, overlap bool) (o Offload) {
	for i, count := range split {
		if count == 0 {
			continue
		}
		var decoded, prefilled float64
		for range count {
			decoded += s.costs[o.Layers].weights
			prefilled += s.prefilled(o.Layers)
			o.Layers++
		}
		o.GPUs = append(o.GPUs, gpus[i].Name)
		o.Split = append(o.Split, count)
		o.pace.decoded += decoded
		o.pace.prefilled += prefilled
		o.pace.decode += decoded / gpus[i].Speed.Decode
		o.pace.prefill += prefilled / gpus[i].Speed.Prefill
		o.pace.sustained = max(o.pace.sustained, prefilled/gpus[i].Speed.Prefill)
	}
	if len(o.GPUs) < 2 {
		o.Split = nil
	}
	o.Overlap = overlap && o.Split != nil
	if !o.Overlap {
		o.pace.sustained = o.pace.prefill
	}
	return o
}
