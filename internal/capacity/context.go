package capacity

import "slices"

// Automatic context lengths, in tokens.
const (
	ContextStep   = 4096    // granularity, and the minimum
	ContextFloor  = 8192    // layers leave the GPU before the context falls below this
	ContextTarget = 32768   // a coding agent's first prompts
	ContextStride = 16384   // granularity above the target: each increase costs a reload
	ContextLong   = 131072  // a long session of a coding agent; spare memory becomes context up to this
	ContextMax    = 1 << 20 // the maximum of --ctx
)

// FirstPrompt is the tokens of a coding agent's first request, with which a model without a history is planned.
const FirstPrompt = 20000

// MostSpeed is the share of its speed that a model keeps up to the context that agents are told.
const MostSpeed = 0.75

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

// Workload is how a model is used. The zero value stands for one coding agent that has not begun.
type Workload struct {
	Traffic  Traffic
	Context  int     // tokens that its conversations reach; 0: not known
	Requests int     // how many recent requests that rests on
	Reload   float64 // seconds that its last load took; 0: not known
}

// Unused reports whether no request is known.
func (w Workload) Unused() bool { return w.Traffic == Traffic{} && w.Context == 0 }

// sessionTokens is how much a conversation is expected to grow from now on.
const sessionTokens = SessionTurns * (TurnPrefill + TurnDecode)

// ReachMargin is how far a conversation may pass the usual Workload.Context: a response, and a slightly longer day.
const ReachMargin = 2 * ContextStep

// reloadRate bounds the bytes per second of a reload, whatever the last load took: an NVMe disk.
const reloadRate = 2e9

// ReloadSeconds is the wait for one reload of so many bytes of weights.
func (w Workload) ReloadSeconds(weights int64) float64 {
	return max(w.Reload, float64(weights)/reloadRate)
}

// Outgrowing is the price of too short a context, in seconds for each turn: the reloads of a conversation
// that needs so many tokens now, if each leaves it as much room as this one. Too long a context has its
// price in the wait, where it moves work to slower devices. The model's longest context is never reloaded.
func (w Workload) Outgrowing(need, context, longest int, weights int64) float64 {
	if context >= longest {
		return 0
	}
	t := w.Traffic.OrTypical()
	growth := max(t.Prompt+t.Response, TurnPrefill+TurnDecode)
	room := max(0, float64(context-need))
	perTurn := growth/(room+growth) - growth/(sessionTokens+growth)
	perTurn = max(0, perTurn)
	if w.Context > 0 && context < w.Context+ReachMargin {
		perTurn = max(perTurn, 1.0/SessionTurns)
	}
	return perTurn * w.ReloadSeconds(weights)
}

// Free is the factor within which the price of a longer context counts as none.
const Free = 1.003

// ContextsAhead lists the contexts between which the prices decide, in ascending order: from the least that
// covers so many tokens to one that lasts a session from need on, and any further ones. None exceeds limit.
func ContextsAhead(need, covered, limit int, further ...int) []int {
	contexts := append([]int{covered, covered + ReachMargin}, further...)
	for _, sixteenths := range []int{1, 2, 4, 6, 8, 12, 16} {
		contexts = append(contexts, need+sessionTokens*sixteenths/16)
	}
	for i, tokens := range contexts {
		contexts[i] = min((max(tokens, covered)+ContextStep-1)/ContextStep*ContextStep, limit)
	}
	slices.Sort(contexts)
	return slices.Compact(contexts)
}
