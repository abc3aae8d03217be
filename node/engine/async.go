package engine

import (
	"fmt"
	"time"
)

// AsyncBackend is a Backend that computes and samples a whole Step per call, and may have
// several in flight: a pipeline of stages, or another process. An engine that generates
// text with one never calls Decode or Sample.
//
// All calls take effect in the order in which they are made. While a step of a sequence is
// in flight, the engine may submit the next chunk of its prompt, and may Export or Copy
// rows of its completed steps. It does not change the sequence otherwise or close its
// sampler. With Info.WindowRows and a Depth above 1, it also exports rows of steps in flight,
// and from a RemoteCheckpointer the state after one.
// Close is called with nothing in flight.
//
// Remove is called after every rejected draft, so it should not wait for a round trip
// where Info already determines its result.
type AsyncBackend interface {
	Backend
	// Depth is the number of steps that compute at the same time, at least 1. It never
	// changes. At most Depth+1 steps are in flight, and at most one if Depth is 1.
	Depth() int
	// Start begins a step. The backend owns s until it has filled in the results of
	// s.Draws and called done: exactly once, within a bounded time, from any goroutine,
	// possibly before Start returns. done does not block.
	//
	// An error means what it does for Decode. Later steps that contain a sequence of the
	// failed one may fail too; their results for that sequence are ignored. Until the
	// sequence is removed, Export and Copy of its earlier rows are either right or fail.
	Start(s *Step, done func(error))
}

// Step is a batch and the tokens to sample from it.
type Step struct {
	Batch Batch
	Draws []Draw // at most one per sequence
	Phase Phase

	// Predict asks a backend with Info.MTP to draft so many tokens after the outputs of each
	// draw, for the next step. That took PredictTime; an error does not fail the step.
	Predict     int
	PredictTime time.Duration
	PredictErr  error
}

// Draw samples the next tokens of one sequence.
type Draw struct {
	// Entry is the batch entry of the sequence's last known token. The Drafts entries
	// after it hold draft tokens. All of them have Logits set.
	Entry, Drafts int
	Sampler       Sampler

	// Outputs is the result: the accepted draft tokens and one more. Only the last may
	// be an end-of-generation token. The rows of rejected drafts stay in the KV cache.
	Outputs []Output
	// Err is the error of the Sample call after the last of Outputs, if it failed.
	Err error
	// Predicted is the draft that Step.Predict asked for. It may be shorter.
	Predicted []Token
}

// Run decodes the batch and samples from it, or does the part of that which Phase selects.
func (s *Step) Run(b Backend) error {
	if err := s.compute(b); err != nil || s.Phase == PhaseSubmit {
		return err
	}
	s.Sample(b)
	return nil
}

// StepSampler is the part of a Backend that Step.Sample needs.
type StepSampler interface {
	Vocab() Vocab
	Sample(i int, s Sampler, pos int) (Output, error)
}

// Sample fills in the results of all draws after b has decoded the batch. A draft token is
// accepted only if the sampler draws that very token, so the sampler sees exactly the calls
// that it would see without drafts.
func (s *Step) Sample(b StepSampler) {
	vocab := b.Vocab()
	for i := range s.Draws {
		d := &s.Draws[i]
		d.Outputs, d.Err = d.Outputs[:0], d.check(&s.Batch)
		for entry := d.Entry; d.Err == nil; entry++ {
			var out Output
			if out, d.Err = b.Sample(entry, d.Sampler, int(s.Batch.Pos[entry])+1); d.Err != nil {
				break
			}
			d.Outputs = append(d.Outputs, out)
			if entry == d.Entry+d.Drafts || out.Token != s.Batch.Tokens[entry+1] || vocab.IsEOG(out.Token) {
				break
			}
		}
	}
	if p, ok := b.(Predictor); ok && s.Predict > 0 {
		s.predict(p, vocab)
	}
}

// check validates a draw, which may have come from another process.
func (d *Draw) check(b *Batch) error {
	n := min(len(b.Tokens), len(b.Pos))
	if d.Entry < 0 || d.Drafts < 0 || d.Entry >= n || d.Drafts >= n-d.Entry {
		return fmt.Errorf("engine: a draw at entry %d with %d draft tokens is outside the batch of %d", d.Entry, d.Drafts, n)
	}
	if d.Sampler == nil {
		return fmt.Errorf("engine: the draw at entry %d has no sampler", d.Entry)
	}
	return nil
}

// outcome is Err, or an error if the outputs cannot be those of Step.Sample.
func (d *Draw) outcome(b *Batch, vocab Vocab) error {
	if d.Err != nil {
		return d.Err
	}
	last := len(d.Outputs) - 1
	if last < 0 || last > d.Drafts {
		return fmt.Errorf("engine: the backend returned %d tokens for %d draft tokens", len(d.Outputs), d.Drafts)
	}
	for i, out := range d.Outputs {
		if t := out.Token; t < 0 || int(t) >= vocab.Size() || i < last && (t != b.Tokens[d.Entry+1+i] || vocab.IsEOG(t)) {
			return fmt.Errorf("engine: the backend returned the invalid token %d", t)
		}
	}
	return nil
}
