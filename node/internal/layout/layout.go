// Package layout sizes models: their memory, and the context, slots and placement on GPUs that
// fit a machine. Package engine exports it by aliases.
package layout

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strings"

	"tandem/internal/capacity"
)

// Shares of the spare host memory that an automatically sized KV cache may take. The rest is
// left to other programs, including other nodes on this machine.
const (
	slotsShare   = 0.25 // with more than one slot
	contextShare = 0.5  // with one slot
	demandShare  = 0.75 // for a request that needs the context
)

// LayoutRequest is the input of PlanLayout.
type LayoutRequest struct {
	Model    string // its name, for errors
	Geometry Geometry
	// Shape holds the explicit settings. A Context or Sequences of 0 is chosen automatically;
	// CompactWindow and CPUExperts always are, and CPUEncoder unless it is set.
	Shape   Shape
	Trained int  // context length that the model was trained for
	Need    int  // tokens that a waiting request needs; an automatic context covers them if it can
	Minimal bool // plan the least that is worth loading: a short context, one slot
	// Ahead, unless 0, is the context to aim for instead of the usual one for Need; see Growing.
	Ahead int
	// ExpertBatch is the micro-batch to aim for with experts on the CPU, if above Shape.MicroBatch.
	ExpertBatch int
	// WidensBatch allows twice that, where it is faster.
	WidensBatch bool

	Devices  []Device
	Host     int64 // bytes of host memory that the model may take
	Reserved int64 // of Host, bytes that automatic choices leave to the prefix cache
	Limit    int64 // bytes of host and GPU memory together; 0: no limit
	// AllGPUs divides the model among all GPUs even if fewer hold it, as row and tensor splits do.
	AllGPUs bool
	// Sharing lets slots share a pool of KV, unless both Shape.Context and Shape.Sequences are set.
	Sharing Sharing

	GPUs       []string // names of the only devices that it may use; nil: all
	FewestGPUs bool     // it takes no more GPUs than hold it
	NoOverlap  bool     // its engine computes one batch at a time
	Traffic    Traffic
	// Reach and Reload are the Context and Reload of the model's capacity.Workload, for Growing.
	Reach  int
	Reload float64

	// Measured are the results of trials, which Corrected applies.
	Measured capacity.Results

	kind    capacity.Kind // see Of
	depth   int           // the tokens that a typical turn follows
	probing bool          // a Minimal request that stands for a whole one, and so pays for the same slots
}

// Layout is how a model is loaded, and the memory that it then takes.
type Layout struct {
	Shape   Shape
	Offload Offload
	Memory  Memory

	Locked      int64 // bytes of Memory.Weights that are page-locked
	Unmapped    bool  // that is all of them, and the file is not mapped
	ExpertCache int64 // bytes of Memory.Device that cache the experts of the CPU

	SlotCost string // what leaves no room for a further automatic slot; "": nothing but its rows

	declined Shape // with a longer context, which would fit but be slower; zero: none
}

// String describes the layout in one line.
func (l Layout) String() string {
	text := Slots(l.Shape.Sequences, l.Shape.Context, l.Shape.KVPool)
	if l.SlotCost != "" {
		text += " (a further slot would need " + l.SlotCost + ")"
	}
	if l.Shape.CompactWindow {
		text += ", compact sliding-window cache"
	}
	if l.Shape.CPUExperts > 0 {
		text += fmt.Sprintf(", experts of %d layers on the CPU, micro-batches of %d", l.Shape.CPUExperts, l.Shape.MicroBatch)
	}
	if l.ExpertCache > 0 {
		text += ", expert cache of " + size(l.ExpertCache)
	}
	if l.Offload.Tensor {
		text += ", tensor split"
	}
	if l.Shape.CPUEncoder && l.Offload.Layers > 0 {
		text += ", vision encoder on the CPU"
	}
	return text + ", " + cmp.Or(l.Offload.Reason, "on the CPU")
}

// PlanLayout chooses context, slots and placement. To keep a model on its fastest GPUs it gives up,
// in this order: a whole context for each slot, the full sliding-window cache, the vision encoder on
// the GPU, context down to capacity.ContextFloor, and slots. Then experts move to the CPU, and finally
// layers. If not even the smallest layout fits, it returns that with a *NoMemoryError.
func PlanLayout(r LayoutRequest) (Layout, error) {
	l, err := r.withAllSlots()
	if err != nil {
		return l, err
	}
	l = r.orReplicated(r.lengthenPool(r.lengthen(l)))
	l.Offload.Tensor = r.kind.Tensor && r.Dedicated(l) && len(l.Offload.GPUs) > 1
	return r.locked(r.widened(l)), nil
}

func (r LayoutRequest) plan() (Layout, error) {
	if _, err := KVBits(r.Shape.KVType); err != nil {
		return Layout{}, err
	}
	longest, shortest, last := r.contexts()
	if l, ok := r.search(longest, shortest, r.onGPUs); ok {
		return l, nil
	}
	if l, ok := r.search(longest, shortest, r.onHost); ok {
		return l, nil
	}
	l := r.smallest(last)
	switch {
	case r.fits(l):
		return l, nil
	case r.Need > 0: // the request is too long, but the model may still serve others
		r.Need, r.Ahead = 0, 0
		return r.plan()
	}
	return l, r.refusal(l, r.remedy(last))
}

// FixedLayout places r.Shape, whose context and slots are given, without a compact window.
func FixedLayout(r LayoutRequest) (Layout, error) { return PlanLayout(r.fixed()) }

func (r LayoutRequest) fixed() LayoutRequest {
	r.Geometry.PerLayer = slices.Clone(r.Geometry.PerLayer)
	for i := range r.Geometry.PerLayer {
		r.Geometry.PerLayer[i].Window = 0
	}
	r.Reserved = 0
	return r
}

func (r LayoutRequest) fits(l Layout) bool { return l.Memory.Total() <= r.Host && !r.overLimit(l) }

func (r LayoutRequest) overLimit(l Layout) bool { return r.Limit > 0 && l.Memory.footprint() > r.Limit }

// footprint is the host and GPU memory together.
func (m Memory) footprint() int64 { return m.Total() + m.Device }

func (r LayoutRequest) refusal(l Layout, remedy string) error {
	if !r.overLimit(l) {
		return &NoMemoryError{Model: r.Model, Need: l.Memory, Have: r.Host, Remedy: remedy}
	}
	l.Shape.GPULayers = 0
	need, _ := EstimateMemory(r.Geometry, l.Shape) // lists weights and KV wherever they are
	need.Weights += l.Memory.footprint() - need.Total()
	return &NoMemoryError{Model: r.Model, Need: need, Have: r.Limit, Remedy: "raise --memory-limit; otherwise " + remedy}
}

// search returns the layout of the longest context in a range for which try finds one. Unless
// r.Ahead asks for it, that context may cost no speed.
func (r LayoutRequest) search(longest, shortest int, try func(int) (Layout, bool)) (Layout, bool) {
	var least Layout
	var declined Shape
	var compares bool
	if longest > shortest && r.Ahead == 0 {
		least, compares = try(shortest)
	}
	for context := longest; context >= shortest; context = RoundUp(context, capacity.ContextStep) - capacity.ContextStep {
		l, ok := try(context)
		if ok && (!compares || r.keeps(sameSpeed, l, least)) {
			l = r.addSlots(l)
			l.declined = declined
			return l, true
		}
		if ok {
			declined = cmp.Or(declined, l.Shape)
		}
	}
	return Layout{}, false
}

// ContextLimit is the largest Need that a node should accept for a model that fits.
func ContextLimit(r LayoutRequest) int {
	if r.Shape.Context > 0 {
		return r.Shape.Context
	}
	r.Shape.Rollback, r.Shape.MTP = 0, false // they yield to context
	steps := []int{capacity.ContextStep}
	for context := capacity.ContextStep; context < r.longest(); {
		if context += capacity.ContextStep; context > capacity.ContextTarget {
			context = RoundUp(context, capacity.ContextStride)
		}
		steps = append(steps, min(context, r.longest()))
	}
	return steps[sort.Search(len(steps)-1, func(i int) bool { return !r.affords(r.smallest(steps[i+1]), demandShare) })]
}

// longest is the upper bound of an automatic context.
func (r LayoutRequest) longest() int {
	return capacity.ContextsFor(0, r.Trained, capacity.ContextMax).Least
}

// contexts returns the range of context lengths to try, and the one of last resort.
func (r LayoutRequest) contexts() (longest, shortest, last int) {
	c := capacity.ContextsFor(r.Shape.Context, r.Trained, r.Need)
	if r.Minimal {
		return c.Floor, c.Floor, c.Least
	}
	if r.Ahead > 0 {
		return max(r.Ahead, c.Floor), c.Floor, c.Least
	}
	return c.Target, c.Floor, c.Least
}

// shape has the fewest slots and rows allowed.
func (r LayoutRequest) shape(context int, compact bool) Shape {
	s := r.Shape
	s.Context, s.Sequences, s.CompactWindow, s.CPUExperts = context, max(s.Sequences, 1), false, 0
	if r.Shape.Context == 0 {
		s = r.pooled(s, context, s.GPULayers != 0 && len(r.gpus()) > 0)
	}
	if compact {
		return r.compacted(s)
	}
	return s
}

// compacted makes a shape compact if that saves memory.
func (r LayoutRequest) compacted(full Shape) Shape {
	s := full
	s.CompactWindow = true
	for _, layer := range r.Geometry.PerLayer {
		if s.rows(layer.Window) < full.rows(layer.Window) {
			return s
		}
	}
	return full
}

// smallest is the layout of a context length that takes the least host memory.
func (r LayoutRequest) smallest(context int) Layout {
	l := r.place(r.shape(context, true))
	if r.Geometry.EncoderBytes > 0 && (l.Shape.CPUEncoder || l.Offload.overfull) { // all layers may fit without it
		l.Shape.CPUEncoder = true
		return r.place(l.Shape)
	}
	return l
}

// place distributes a shape, whose KV type is valid, over the devices.
func (r LayoutRequest) place(s Shape) Layout {
	l := r.distribute(s)
	if l.Offload.Overlap && !r.affordsContext(l) { // its buffers take host memory too
		r.NoOverlap = true
		return r.distribute(s)
	}
	return l
}

func (r LayoutRequest) distribute(s Shape) Layout {
	l := Layout{Shape: s}
	r.Geometry = r.Geometry.withMTP(s)
	l.Offload, _ = r.placeLayers(s)
	if r.Geometry.EncoderBytes > 0 && l.Offload.Layers <= r.Geometry.Layers {
		l.Shape.CPUEncoder = true
	}
	s.GPULayers = l.Offload.Layers
	if l.Offload.Shared {
		l.Memory = r.unifiedMemory(s, l.Offload.GPUs)
	} else {
		l.Memory, _ = EstimateMemory(r.Geometry, s)
	}
	if l.Offload.Overlap {
		l.Memory.Compute += r.Geometry.overlapBytes(s)
	}
	return l
}

// affords reports whether a layout fits, with at most a share of the spare host memory for KV.
func (r LayoutRequest) affords(l Layout, share float64) bool {
	spare := max(0, r.Host-r.Reserved-l.Memory.Weights-l.Memory.Compute)
	return !l.Offload.overfull && r.fits(l) && float64(l.Memory.KV) <= share*float64(spare)
}

// affordsContext is affords for a layout without optional slots.
func (r LayoutRequest) affordsContext(l Layout) bool {
	if r.Shape.Context > 0 {
		return r.affords(l, 1)
	}
	return r.affords(l, contextShare)
}

// onGPUs looks for a layout with all layers on GPUs, and if possible the vision encoder too.
func (r LayoutRequest) onGPUs(context int) (Layout, bool) {
	if l, ok := r.layersOnGPUs(context); ok || r.Geometry.EncoderBytes == 0 {
		return l, ok
	}
	r.Shape.CPUEncoder = true
	return r.layersOnGPUs(context)
}

func (r LayoutRequest) layersOnGPUs(context int) (Layout, bool) {
	holds := func(l Layout) bool { return l.Offload.Layers > r.Geometry.Layers && r.affordsContext(l) }
	full := r.place(r.shape(context, false))
	if s := r.shape(context, true); s.CompactWindow != full.Shape.CompactWindow {
		if compact := r.place(s); holds(compact) && !(holds(full) && r.keeps(sameSpeed, full, compact)) {
			return compact, true
		}
	}
	if holds(full) {
		return full, true
	}
	if r.Shape.GPULayers >= 0 || r.Geometry.largestExperts() == 0 {
		return Layout{}, false
	}
	return r.expertsOnCPU(context)
}

// onHost looks for a layout in which the CPU computes the layers that do not fit on GPUs.
func (r LayoutRequest) onHost(context int) (Layout, bool) {
	full, compact := r.place(r.shape(context, false)), r.smallest(context)
	if full.Offload.Layers == compact.Offload.Layers && r.affordsContext(full) {
		return full, true
	}
	return compact, r.affordsContext(compact)
}

// remedy names the flags with which a model that was refused at a context length would fit.
func (r LayoutRequest) remedy(context int) string {
	const shortestUseful = 512
	var flags []string
	fits := func(context int) bool { return r.fits(r.smallest(context)) }
	offloaded := r
	offloaded.Shape.GPULayers = -1
	if r.Shape.GPULayers >= 0 && (r.fits(offloaded.smallest(context)) || !fits(shortestUseful) && GPUCapacity(r.Devices) > 0) {
		r.Shape.GPULayers, flags = -1, append(flags, "--gpu-layers -1")
	}
	if r.Shape.Sequences > 1 && !fits(context) {
		for r.Shape.Sequences > 1 && !fits(context) {
			r.Shape.Sequences--
		}
		flags = append(flags, fmt.Sprintf("--parallel %d", r.Shape.Sequences))
	}
	if fits(context) {
		return "it fits with " + strings.Join(flags, " ")
	}
	var choices []string
	for shorter := context / 2; shorter >= shortestUseful && choices == nil; shorter /= 2 {
		if fits(shorter) {
			choices = append(choices, strings.Join(append(flags, fmt.Sprintf("--ctx %d", shorter)), " "))
		}
	}
	if r.Shape.KVType = "q8_0"; fits(context) {
		choices = append(choices, strings.Join(append(flags, "--kv-type q8_0"), " "))
	}
	if choices == nil {
		return "no --ctx or --parallel makes it fit: choose a smaller model or quantisation with --model, or free memory"
	}
	return "it fits with " + strings.Join(choices, ", or with ")
}

// RoundUp rounds n up to a multiple of step.
func RoundUp(n, step int) int { return (n + step - 1) / step * step }
