package stagetest

import (
	"context"
	"errors"
	"io"
	"math"
	"reflect"
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf"
)

// Sharing is a model and a layout with which two engines share prefills.
type Sharing struct {
	Model   *gguf.Writer
	Cut     int
	Options func(*engine.LoadOptions) // may be nil
	Refused bool                      // the cut must fail its proof
}

// RunSharing compares the responses to prompts that two engines have shared, with their
// log-probabilities, with those of one engine. They must be equal bit for bit, except after the first
// prompt in a unified cache, which sums in the order of its cells.
func RunSharing(t *testing.T, driver engine.Driver, c Sharing) {
	const chunk = 16 // also of ordinary steps, since the stock engine rounds by the size of a batch
	o := engine.LoadOptions{Path: writeShards(t, c.Model), Context: 1024, Sequences: 2, Batch: chunk, MicroBatch: chunk, Block: 16, Threads: 1}
	if c.Options != nil {
		c.Options(&o)
	}
	start := func() *engine.Engine {
		b, err := driver.Load(t.Context(), o)
		check(t, err)
		e := engine.New(b, engine.Config{Speculate: o.MTP != ""})
		t.Cleanup(func() { check(t, e.Close(context.Background())) })
		return e
	}
	alone, owner, helper := start(), start(), start()
	for _, turn := range []struct{ text, tokens, lostAfter int }{{1, 21 * chunk, 0}, {2, 9 * chunk, 0}, {2, 17 * chunk, 0}, {3, 9 * chunk, 3}} {
		r := engine.Request{MaxTokens: 1, Sampling: engine.Greedy()}
		r.Sampling.TopLogprobs = 5
		r.Sampling.IgnoreEOS = true
		for pos := range turn.tokens {
			r.Tokens = append(r.Tokens, engine.Token(10+(37*turn.text+pos*pos)%199))
		}
		want := respond(t, alone, r)
		link := &enginetest.Helper{Engine: helper, Cut: c.Cut, Chunk: chunk, LostAfter: turn.lostAfter}
		r.Helper = link
		got := respond(t, owner, r)
		shared, err := link.Result()
		near := o.Unified && turn.text > 1 && math.Abs(float64(got[0].Logprob.Logprob-want[0].Logprob.Logprob)) < 1e-3
		if !reflect.DeepEqual(got, want) && !near {
			t.Errorf("%+v: the response is %+v, want %+v", turn, got[0].Logprob, want[0].Logprob)
		}
		if complete := err == nil && shared > 0; complete != (turn.lostAfter == 0 && !c.Refused) {
			t.Errorf("%+v: %d tokens were shared: %v", turn, shared, err)
		}
	}
	if why := owner.Stats().NoRanges; (why != "") != c.Refused {
		t.Errorf("the reason against sharing is %q", why)
	}
	r := engine.Request{Tokens: slices.Repeat([]engine.Token{11, 12, 13}, 3*chunk), MaxTokens: 12, Sampling: engine.Greedy()}
	r.Sampling.IgnoreEOS = true
	want := respond(t, alone, r)
	link := &enginetest.Helper{Engine: owner, Cut: c.Cut, Chunk: chunk}
	r.Helper = link
	got := respond(t, helper, r)
	if _, err := link.Result(); !reflect.DeepEqual(got, want) || (err != nil) != c.Refused {
		t.Errorf("with exchanged parts the response is %v, want %v; the sharing ended with %v", got, want, err)
	}
	if o.MTP != "" && helper.Stats().Predicted == 0 {
		t.Error("the prediction head made no draft after a shared prefill")
	}
}

func respond(t *testing.T, e *engine.Engine, r engine.Request) (outputs []engine.Output) {
	s, err := e.Submit(t.Context(), r)
	check(t, err)
	for {
		out, err := s.Next(t.Context())
		if errors.Is(err, io.EOF) {
			return outputs
		}
		check(t, err)
		outputs = append(outputs, out)
	}
}
