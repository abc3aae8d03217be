package calc

import (
	"fmt"
	"math"

	"github.com/dustin/go-humanize"

	"tandem/scheduler"
)

// activationBytes is the size of one number that boxes exchange: 16 bits, as the papers
// of doc.go count.
const activationBytes = 2

// SplitReport is what each way to spread the model over boxes sends over one link, and
// which to choose. Bytes are those that one box sends.
type SplitReport struct {
	Link  string `json:"link"`
	Boxes int    `json:"boxes"`

	Data     SplitCost `json:"data"`     // each box answers whole requests
	Pipeline SplitCost `json:"pipeline"` // each box has some layers
	Tensor   SplitCost `json:"tensor"`   // each box has a part of every matrix
	Expert   SplitCost `json:"expert"`   // each box has some experts of every layer

	// Choose is what tandem would do: "data", "pipeline", "tensor", "expert", or "none".
	Choose string `json:"choose"`
	Reason string `json:"reason"`
	// Plan is where tandem would put the layers; nil if it would run neither a pipeline nor a group.
	Plan *scheduler.StagePlan `json:"plan,omitempty"`
}

// SplitCost is one way. DecodeMs and PrefillMs are what the link alone adds.
type SplitCost struct {
	Possible      bool    `json:"possible"`
	Why           string  `json:"why,omitempty"`   // it is not possible
	BytesPerToken float64 `json:"bytes_per_token"` // that one box sends
	Messages      int     `json:"messages"`        // one after the other, for one token of one answer
	DecodeMs      float64 `json:"decode_ms"`       // added to each token of one answer
	PrefillMs     float64 `json:"prefill_ms"`      // added to a prompt
	Bubble        float64 `json:"bubble,omitempty"`
	// PaysBelow is the rate of one box in tokens/s below which one answer is faster this
	// way than on one box that holds everything; 0: never.
	PaysBelow float64 `json:"pays_below,omitempty"`
}

// split works out one link.
func split(m *Model, q *Question, l Link, have *MemoryReport, p planner) SplitReport {
	w := wire{m: m, q: q, link: l, boxes: q.Boxes, steps: (q.Tokens + q.MicroBatch - 1) / q.MicroBatch}
	r := SplitReport{Link: l.label(), Boxes: q.Boxes, Data: SplitCost{Possible: true}, Pipeline: w.pipeline(), Tensor: w.tensor(), Expert: w.expert()}
	w.room(&r, have)
	p.choose(&r, l)
	return r
}

func (l Link) label() string {
	switch {
	case l.Name != "":
		return l.Name
	case l.Gbit > 0:
		return fmt.Sprintf("%g Gbit/s", l.Gbit)
	}
	return humanize.SIWithDigits(l.Goodput, 1, "B/s")
}

// wire is one link between boxes of which each does a part.
type wire struct {
	m     *Model
	q     *Question
	link  Link
	boxes int
	steps int // that a prompt is computed in
}

// hopMs is the way of a message; bytesMs what its bytes take besides.
func (w *wire) hopMs() float64                { return w.link.RTTMs / 2 }
func (w *wire) bytesMs(bytes float64) float64 { return bytes / w.link.Goodput * 1000 }
func (w *wire) token() float64                { return float64(w.m.Embedding) * activationBytes }
func (w *wire) perToken(n int) float64        { return w.token() * float64(n) }

// tensor: two sums over all boxes in every layer, each of a token's width, by the ring:
// 2(t-1) messages of 1/t of it.
func (w *wire) tensor() SplitCost {
	t, layers := float64(w.boxes), float64(len(w.m.Layers))
	sums := 2 * layers
	c := SplitCost{Possible: w.boxes > 1, BytesPerToken: sums * 2 * (t - 1) / t * w.token(), Messages: int(sums * 2 * (t - 1))}
	switch {
	case w.boxes < 2:
		c.Why = "only one node"
	case w.m.count(Latent) > 0: // every box keeps the latent, heads of queries are divided
		w.divides(&c, w.m.Heads, "heads")
	case w.m.KVHeads > 0:
		w.divides(&c, w.m.KVHeads, "KV heads")
	default:
		c.Possible, c.Why = false, "no attention heads to split"
	}
	c.DecodeMs = float64(c.Messages)*w.hopMs() + w.bytesMs(c.BytesPerToken)
	c.PrefillMs = float64(w.steps)*float64(c.Messages)*w.hopMs() + w.bytesMs(c.BytesPerToken*float64(w.q.Tokens))
	if c.Possible && c.DecodeMs > 0 {
		// One answer takes d/t + c instead of d: it gains if d > c / (1 - 1/t).
		c.PaysBelow = 1000 * (1 - 1/t) / c.DecodeMs
	}
	return c
}

func (w *wire) divides(c *SplitCost, n int, what string) {
	if n%w.boxes != 0 {
		c.Possible, c.Why = false, fmt.Sprintf("%d nodes do not divide %d %s", w.boxes, n, what)
	}
}

// pipeline: each box hands each token to the next one, and the last one's token goes
// back to the first. A prompt goes in steps, so that all but the first box wait at the
// beginning and all but the last at the end.
func (w *wire) pipeline() SplitCost {
	p := float64(w.boxes)
	c := SplitCost{Possible: w.boxes > 1, BytesPerToken: w.token(), Messages: w.boxes, Bubble: (p - 1) / (float64(w.steps) + p - 1)}
	if w.boxes < 2 {
		c.Why = "only one node"
	} else if len(w.m.Layers) < w.boxes {
		c.Possible, c.Why = false, fmt.Sprintf("only %d layers for %d nodes", len(w.m.Layers), w.boxes)
	}
	c.DecodeMs = p*w.hopMs() + (p-1)*w.bytesMs(w.token())
	c.PrefillMs = (p - 1) * (w.hopMs() + w.bytesMs(w.perToken(min(w.q.MicroBatch, w.q.Tokens))))
	return c
}

// expert: in each layer with experts each token goes to those it uses and comes back;
// of e boxes (e-1)/e of them are elsewhere.
func (w *wire) expert() SplitCost {
	e, layers := float64(w.boxes), float64(w.m.expertLayers())
	c := SplitCost{Possible: w.boxes > 1 && layers > 0, Messages: int(2 * layers),
		BytesPerToken: 2 * layers * float64(w.m.ExpertsUsed) * w.token() * (e - 1) / e}
	switch {
	case layers == 0:
		c.Why = "it has no experts"
	case w.boxes < 2:
		c.Why = "only one node"
	default:
		w.divides(&c, w.m.Experts, "experts")
	}
	c.DecodeMs = float64(c.Messages)*w.hopMs() + w.bytesMs(c.BytesPerToken)
	c.PrefillMs = float64(w.steps)*float64(c.Messages)*w.hopMs() + w.bytesMs(c.BytesPerToken*float64(w.q.Tokens))
	return c
}

// room takes out the ways for which the boxes have too little memory.
func (w *wire) room(r *SplitReport, have *MemoryReport) {
	if len(have.Boxes) == 0 || have.Weights == 0 {
		return
	}
	least := int64(math.MaxInt64)
	for _, b := range have.Boxes {
		least = min(least, b.Memory)
	}
	lack := func(c *SplitCost, need float64) {
		if c.Possible && need > float64(least) {
			c.Possible, c.PaysBelow = false, 0
			c.Why = fmt.Sprintf("each node needs %s, one has %s", humanize.IBytes(uint64(need)), humanize.IBytes(uint64(least)))
		}
	}
	n := float64(w.boxes)
	kv := float64(have.KV)
	if w.m.count(Latent) == 0 {
		kv /= n
	}
	lack(&r.Tensor, float64(have.Weights)/n+kv+float64(have.Compute))
	if w.m.Parameters > 0 {
		// What is no expert is on every box, which answers requests of its own.
		experts := float64(have.Weights) * float64(w.m.ExpertParameters) / float64(w.m.Parameters)
		lack(&r.Expert, float64(have.Weights)-experts+experts/n+float64(have.KV)+float64(have.Compute))
	}
	for _, b := range have.Boxes {
		r.Data.Possible = r.Data.Possible && b.Fits
	}
	if !r.Data.Possible {
		r.Data.Why = have.Verdict
	}
}
