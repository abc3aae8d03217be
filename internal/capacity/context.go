package capacity

import "math"

// Automatic context lengths, in tokens.
const (
	ContextStep   = 4096    // granularity, and the minimum
	ContextFloor  = 8192    // layers leave the GPU before the context falls below this
	ContextTarget = 32768   // a coding agent's first prompts
	ContextStride = 16384   // granularity above the target: each increase costs a reload
	ContextMax    = 1 << 20 // the maximum of --ctx
)

// AutoSlots is the most slots that an automatic layout has.
const AutoSlots = 4

// Contexts are the lengths that a layout may have. All cover the need, as far as the model can.
type Contexts struct {
	Target int // if memory allows
	Floor  int // rather than move layers to the CPU
	Least  int // as a last resort
}

// ContextsFor applies the rule to a model with a trained context, and a request that needs so many
// tokens. An explicit context, if not 0, is the only choice.
func ContextsFor(explicit, trained, need int) Contexts {
	if explicit > 0 {
		return Contexts{explicit, explicit, explicit}
	}
	covering := func(least, step int) int {
		rounded := (min(need, ContextMax) + step - 1) / step * step
		return min(max(least, rounded), max(trained, ContextStep))
	}
	return Contexts{covering(ContextTarget, ContextStride), covering(ContextFloor, ContextStep), covering(ContextStep, ContextStep)}
}

// NextContext is the context to load for a need beyond the usual one. A conversation reaches fast,
// the longest context at full speed, in at most two reloads: the first multiplies the context by as
// much as the second. Beyond fast, spare context costs speed, so it is only a quarter.
func NextContext(usual, fast, need int) int {
	steps := func(tokens float64, step int) int { return int(math.Ceil(tokens/float64(step))) * step }
	middle := steps(math.Sqrt(float64(usual)*float64(fast)), ContextStride)
	switch {
	case need > fast:
		return steps(1.25*float64(need), ContextStep)
	case need <= middle && fast > 2*usual:
		return min(middle, fast)
	}
	return fast
}
