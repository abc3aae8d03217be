package layout

import (
	"sort"

	"tandem/internal/capacity"
)

// AutoExpertBatch is LayoutRequest.ExpertBatch under --batch auto.
const AutoExpertBatch = 2048

// expertsOnCPU looks for a layout with all layers on GPUs, and the experts of as few as possible
// on the CPU. Prefill copies those to the GPU once per micro-batch, so it takes the largest one
// that fits, although its buffers move more experts to the CPU.
func (r LayoutRequest) expertsOnCPU(context int) (Layout, bool) {
	layers, least := r.Geometry.Layers, r.Shape.MicroBatch
	with := func(experts int) Layout {
		s := r.shape(context, true)
		s.CPUExperts = experts
		return r.place(s)
	}
	for micro := min(r.ExpertBatch, context); ; micro /= 2 {
		r.Shape.MicroBatch = max(micro, least)
		l := with(1 + sort.Search(layers-1, func(i int) bool { return with(1+i).Offload.Layers > layers }))
		if ok := l.Offload.Layers > layers && r.affordsContext(l); ok || micro <= least {
			return l, ok
		}
	}
}

// wideGain is how many times as fast a turn must be predicted with a doubled micro-batch. The loss in decode is
// certain, whereas the gain rests on an assumed link.
const wideGain = 1.06

// widened doubles the micro-batch of a layout with experts on the CPU, if the copies that long prompts then
// save outweigh the experts that its buffers move to the CPU. A short context has no such prompts.
func (r LayoutRequest) widened(l Layout) Layout {
	s := l.Shape
	if !r.WidensBatch || r.Minimal || s.CPUExperts == 0 || s.MicroBatch != r.ExpertBatch || s.Context < capacity.ContextTarget {
		return l
	}
	r.Traffic = r.Traffic.OrTypical() // its mean takes a session to follow an agent that reads large files
	r.Traffic.Prompt = max(r.Traffic.Prompt, min(r.Traffic.Longest/2, 2*float64(r.ExpertBatch)))
	doubled := r.withoutWidening()
	doubled.ExpertBatch *= 2
	doubled.Need = s.Context
	doubled.Ahead = s.Context
	wide, err := PlanLayout(doubled)
	if err != nil || wide.Shape.Context < s.Context || wide.Shape.Sequences < s.Sequences || wide.Slower(l) ||
		wideGain*r.wait(wide) > r.wait(l) {
		return l
	}
	return wide
}

func (r LayoutRequest) withoutWidening() LayoutRequest {
	r.WidensBatch = false
	return r
}

// WithExpertCache returns the alternative to a layout with experts on the CPU: the experts of as
// many layers as RAM allows move there too, and the GPU memory that is then spare caches the
// recently used ones. It needs the stock engine and one dedicated GPU.
func WithExpertCache(r LayoutRequest, l Layout) (Layout, bool) {
	if !l.Shape.Stock || l.Shape.CPUExperts == 0 || l.Offload.Shared || len(l.Offload.GPUs) != 1 {
		return Layout{}, false
	}
	free := freeBytes(r.Devices, l.Offload.GPUs)
	r.GPUs = l.Offload.GPUs
	for s, experts := l.Shape, r.Geometry.Layers; experts >= l.Shape.CPUExperts; experts-- {
		s.CPUExperts = experts
		c := r.place(s)
		spare := free - s.gpuBuffers(c.Memory) - c.Memory.Device
		if r.Limit > 0 {
			spare = min(spare, r.Limit-c.Memory.footprint())
		}
		c.ExpertCache, c.Memory.Device = spare, c.Memory.Device+spare
		if c = r.locked(c); c.Unmapped && spare >= r.Geometry.largestExperts() {
			return c, true
		}
	}
	return Layout{}, false
}
