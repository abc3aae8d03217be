package capacity

import (
	"cmp"
	"slices"
	"time"
)

// A trial measures a few layouts of a model on the owner's machines. Its results replace the rates that
// wait.go predicts for such layouts. The planner still chooses, at each load, for the workload and the
// memory of that moment.
//
// Example: on two cards, a split by layer decodes 80 and prefills 1,900 tokens/s, and a tensor split 117 and
// 1,500. A turn of 2,000 and 300 tokens takes 4.8 s and 3.9 s, so the tensor split is loaded. If the
// model later reads documents of 20,000 tokens, those become 14.3 s and 15.9 s, and it is not.

// Kind is what tells the layouts of a trial apart. Those of one kind differ in context, slots and cuts.
type Kind struct {
	Nodes       string `json:"nodes,omitempty"` // the sorted ids of a split; "": the whole model on one node
	Group       string `json:"group,omitempty"` // the mode of a split that is no pipeline
	GPUs        string `json:"gpus,omitempty"`  // the sorted names of those that hold a whole model
	Tensor      bool   `json:"tensor,omitempty"`
	ExpertCache bool   `json:"expert_cache,omitempty"`
	Drafts      bool   `json:"drafts,omitempty"` // a whole model has its prediction head
}

// Candidate is a layout as the planner predicts it.
type Candidate struct {
	Kind
	Rates     Rates
	Slots     int
	Cuts      string  // of a pipeline: each stage's node and the end of its layers, as in "a:15,b:30"
	Offloaded int64   // bytes of weights that GPUs leave in RAM
	Active    float64 // the share of those that a token reads
}

// Result is what was measured of a kind of layout.
type Result struct {
	Kind
	Rates              // one that is 0 was not measured
	StreamCost float64 `json:"stream_cost,omitempty"` // see the constant; 0: not measured
	Depth      int     `json:"depth,omitempty"`       // tokens of the conversation
	Offloaded  int64   `json:"offloaded_bytes,omitempty"`
	Cuts       string  `json:"cuts,omitempty"`
	// Rereads is the share of turns that read their conversation again, for want of a prefix cache.
	Rereads float64 `json:"rereads,omitempty"`
	// Problem says why it must not be loaded unasked: for good, or until a time.
	Problem string    `json:"problem,omitempty"`
	Until   time.Time `json:"until,omitzero"`
}

// Results have at most one of each kind.
type Results []Result

// Of returns the zero value if a kind has no result.
func (rs Results) Of(k Kind) (_ Result, found bool) {
	if i := slices.IndexFunc(rs, func(r Result) bool { return r.Kind == k }); i >= 0 {
		return rs[i], true
	}
	return Result{}, false
}

// Seconds is the wait for a turn with a candidate, corrected by the result of its kind.
func (rs Results) Seconds(c Candidate, t Traffic) float64 {
	r, _ := rs.Of(c.Kind)
	decode, prefill := 1/c.Rates.Decode, 1/c.Rates.Prefill

	// A longer context or a game may have moved weights to the CPU since they were measured.
	moved := float64(max(0, c.Offloaded-r.Offloaded))
	if r.Decode > 0 {
		decode = 1/r.Decode + moved*c.Active/CPUDecode
	}
	if r.Prefill > 0 {
		prefill = 1/r.Prefill + moved/CopyRate/Chunk
	}

	t = t.OrTypical()
	t.Prompt += r.Rereads * float64(r.Depth)
	running, rounds := InSlots(t.Streams, c.Slots)
	response := t.Response * decode * (1 + cmp.Or(r.StreamCost, StreamCost)*(running-1))
	return rounds * (response + running*t.Prompt*prefill)
}

// Fastest returns the measured kind that waits least, if that gains a tenth over the planner's usual choice.
// plan returns a layout of a kind, unless there is none now.
func (rs Results) Fastest(usual Candidate, t Traffic, plan func(Kind) (Candidate, bool)) (_ Kind, better bool) {
	best, least := usual.Kind, rs.Seconds(usual, t)/SpeedMargin
	for _, r := range rs {
		if r.Kind == usual.Kind || r.Problem != "" || r.Decode <= 0 {
			continue
		}
		if c, ok := plan(r.Kind); ok && c.Kind == r.Kind && rs.Seconds(c, t) < least {
			best = c.Kind
			least = rs.Seconds(c, t)
		}
	}
	return best, best != usual.Kind
}

// InSlots divides concurrent requests into those that run together, and how many such rounds one waits for.
func InSlots(streams float64, slots int) (running, rounds float64) {
	running = min(max(streams, 1), float64(max(slots, 1)))
	return running, max(streams/running, 1)
}
