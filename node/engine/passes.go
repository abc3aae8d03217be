package engine

import (
	"math"
	"slices"
	"time"
)

// A GPU needs all weights for a chunk of a prompt, so those in host memory are copied to it for each
// micro-batch, whatever its size. Such a step is a pass. A batch of up to Info.HostBatch tokens is a host
// step instead: the CPU computes its own experts, and nothing is copied. For both, the engine measures
//
//	time = fixed + tokens × perToken
//
// and arranges prompts for the fewest passes. Example: a pass takes 4 s + 0.2 ms a token, and a host step of
// 31 tokens 0.6 s. Then 2,200 tokens are a pass of 2,048 and five host steps, 7.4 s in all, and not two
// passes, which take 8.4 s.

const (
	// narrowChunkMax is the usual micro-batch. Only a model that copies weights gets a larger one.
	narrowChunkMax = 512
	// streamStepTokens of a pass earn the streams that have waited for it one step of their own.
	streamStepTokens = 128
	// hostStepsAssumed take as long as a pass, until both were measured.
	hostStepsAssumed = 3
	// A pass with room for more waits for other prompts, for this share of its fixed time up to gatherMax.
	gatherShare = 0.05
	gatherMax   = 50 * time.Millisecond
)

// inPasses reports whether prompts are computed in passes. Stages of release 0.7.0 and the embedded
// engine show that only by their ChunkMin.
func (e *Engine) inPasses() bool {
	return e.info.CopiesWeights || e.fullPass() > narrowChunkMax
}

// fullPass is the most tokens for one copy.
func (e *Engine) fullPass() int { return max(1, min(e.info.ChunkMin, e.info.Batch)) }

// stepCost is the time of a step as a line over its tokens, fitted by least squares.
type stepCost struct {
	n, x, y, xx, xy float64 // weighted sums of steps, tokens and seconds
	perToken        float64
}

// costKeep is the weight that earlier steps keep with each new one.
const costKeep = 7.0 / 8

// add learns from a step.
func (c *stepCost) add(tokens int, took time.Duration) {
	c.fade()
	x, y := float64(tokens), took.Seconds()
	c.n++
	c.x += x
	c.y += y
	c.xx += x * x
	c.xy += x * y

	size, seconds := c.x/c.n, c.y/c.n
	switch variance := c.xx/c.n - size*size; {
	case math.Sqrt(variance) >= size/8:
		c.perToken = (c.xy/c.n - size*seconds) / variance
	case seconds > chunkMinTime.Seconds(): // steps of one size cannot tell the parts apart, so try a smaller one
		c.perToken = seconds / size
	default: // and in time a larger one, in case a busy host has made that look slow
		c.perToken *= costKeep
	}
	c.perToken = min(max(c.perToken, 0), seconds/size)
}

func (c *stepCost) fade() {
	for _, sum := range []*float64{&c.n, &c.x, &c.y, &c.xx, &c.xy} {
		*sum *= costKeep
	}
}

// known is false before the first step, and once all have faded.
func (c *stepCost) known() bool { return c.n > 0.1 }

// of predicts a step; of(0) is the fixed part. It is 0 if nothing is known.
func (c *stepCost) of(tokens int) time.Duration {
	if !c.known() {
		return 0
	}
	seconds := c.y/c.n + c.perToken*(float64(tokens)-c.x/c.n)
	return time.Duration(seconds * float64(time.Second))
}

// costOf is the line for steps of so many tokens.
func (e *Engine) costOf(tokens int) *stepCost {
	if tokens <= e.info.HostBatch {
		return &e.pace.hostStep
	}
	return &e.pace.pass
}

// observePass learns from a step with some tokens of prompts.
func (e *Engine) observePass(prompt, total int, took time.Duration) {
	isPass := total > max(e.info.HostBatch, 2*budgetMin-1)
	switch p := &e.pace; {
	case isPass:
		first := !p.pass.known()
		p.pass.add(total, took)
		if first && !e.info.CopiesWeights { // a stage without a GPU could take minutes for a full pass
			p.pass.perToken = took.Seconds() / float64(total)
		}
		p.hostStep.fade() // a measurement that keeps host steps from being used must not last
	case total <= e.info.HostBatch && prompt > e.info.HostBatch/2:
		p.hostStep.add(total, took)
	}
}

// passBudget halves n while a pass would outlast chunkMinTime, unless most of that time is fixed.
func (e *Engine) passBudget(n int) int {
	cost := &e.pace.pass
	if !cost.known() && !e.info.CopiesWeights {
		return min(n, unknownBudget)
	}
	for n/2 >= 2*budgetMin && cost.of(n) > max(chunkMinTime, 2*cost.of(0)) {
		n /= 2
	}
	return n
}

// hostTokens is how many tokens host steps compute in the time of a pass; 0: there are no host steps.
func (e *Engine) hostTokens() int {
	room := e.info.HostBatch - len(e.streams)
	if room <= 0 {
		return 0
	}
	steps := hostStepsAssumed
	if step, copying := e.pace.hostStep.of(e.info.HostBatch), e.pace.pass.of(0); step > 0 && copying > 0 {
		steps = int(copying / step)
	}
	return room * max(1, min(steps, e.info.Batch/4/room))
}

// hostBudget shrinks a budget to a host step, if those bring all prompts to their ends or their
// next checkpoints sooner than a pass.
func (e *Engine) hostBudget(budget int, prompts []*Sequence) int {
	tokens := 0
	for _, s := range prompts {
		tokens += e.chunk(s, s.unsent())
	}
	if tokens == 0 || tokens > e.hostTokens() {
		return budget
	}
	return min(budget, e.info.HostBatch-len(e.streams))
}

// gathers reports whether new prompts should wait a moment for others that could share their pass.
func (e *Engine) gathers(prompts []*Sequence, tokens, budget int) bool {
	begun := func(s *Sequence) bool { return !s.started.IsZero() || s.background }
	if len(prompts) == 0 || tokens <= e.info.HostBatch || 2*tokens > budget ||
		e.freeSlots() == 0 || len(e.flights) > 0 || slices.ContainsFunc(e.running, begun) {
		return false
	}
	wait := min(time.Duration(gatherShare*float64(e.pace.pass.of(0))), gatherMax)
	e.gathering = max(0, wait-e.config.Now().Sub(prompts[0].submitted))
	return e.gathering > 0
}

// join returns how many of n tokens a further prompt adds to the chunks of a step without causing
// another copy. It may shorten those chunks by what host steps can make up.
func (e *Engine) join(chunks []work, n, budget int) int {
	taken := 0
	for _, w := range chunks {
		taken += w.n
	}
	if room := e.info.HostBatch - len(e.streams); taken <= room { // it must remain a host step
		if budget > room { // a pass follows, which has room for all of n
			return 0
		}
		return max(0, min(n, min(budget, room)-taken))
	}
	if e.info.Unified && !e.info.Recurrent {
		return min(n, budget-taken)
	}
	// Otherwise each micro-batch of llama.cpp has equally many tokens of all its sequences.
	n = min(n, chunks[0].n)
	if n*(len(chunks)+1) > budget || chunks[0].n-n > e.hostTokens() || n <= e.info.HostBatch {
		return 0
	}
	for i := range chunks {
		chunks[i].n = n
	}
	return n
}

// passCost is the fixed time of the steps for a run of tokens, in units of which a pass takes unit.
func passCost(tokens, pass, unit int) int { return tokens/pass*unit + min(tokens%pass, unit) }

// fitStops moves the stops of a prompt to where they cost no further pass. The stop at its end stays,
// because the CPU computes the few tokens after it. Earlier ones in wanted get the first choice.
func (e *Engine) fitStops(s *Sequence, wanted []stop) []stop {
	end := PromptCheckpoint(s.prompt, s.checkpoints.block)
	var fitted, movable []stop
	for _, w := range wanted {
		if w.pos > s.computed && w.pos < end && (w.periodic || !w.required) {
			movable = append(movable, w)
		} else {
			fitted = append(fitted, w)
		}
	}
	slices.SortStableFunc(fitted, byPosition)
	for _, w := range movable {
		i, _ := slices.BinarySearchFunc(fitted, w, byPosition)
		from, to := s.computed, end
		if i > 0 {
			from = max(from, fitted[i-1].pos)
		}
		if i < len(fitted) {
			to = min(to, fitted[i].pos)
		}
		if w.pos = e.freeStop(s, from, w.pos, to); w.pos > from {
			fitted = slices.Insert(fitted, i, w)
		} else if w.periodic && i < len(fitted) { // the next one lasts in its place
			fitted[i].transient = false
			fitted[i].required = true
		}
	}
	return fitted
}

// freeStop is the last block boundary up to most that divides the tokens between two positions without
// adding a pass, or from if there is none. Elsewhere, later prompts would not find the checkpoint.
func (e *Engine) freeStop(s *Sequence, from, most, to int) int {
	pass, unit := e.fullPass(), max(1, e.hostTokens())
	whole := passCost(to-from, pass, unit)
	for pos := most; pos > from; pos = cutPoint(s.tokens, pos-1, s.checkpoints.block) {
		if passCost(pos-from, pass, unit)+passCost(to-pos, pass, unit) <= whole {
			return pos
		}
	}
	return from
}
