package layout

import "sort"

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
