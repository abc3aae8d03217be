package stage

import (
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/proc"
)

func fakeExecutor() *executor {
	return newExecutor(&proc.Env{}, enginetest.New(enginetest.Options{Sequences: 2}), engine.StageOptions{}, nil)
}

// continuation is the step that computes tokens[from:] and samples the next one.
func continuation(t *testing.T, x *executor, seq engine.SeqID, tokens []engine.Token, from int) *wire.Frame {
	t.Helper()
	x.release(1)
	if err := x.newSampler(1, &wire.Sampler{Sampling: engine.Sampling{TopLogprobs: -1}, Prompt: tokens}); err != nil {
		t.Fatal(err)
	}
	f := &wire.Frame{Op: wire.OpStep, Tokens: tokens[from:], Draws: []wire.Draw{{Entry: len(tokens) - from - 1, Sampler: 1}}}
	for pos := from; pos < len(tokens); pos++ {
		f.Pos, f.Seqs = append(f.Pos, int32(pos)), append(f.Seqs, seq)
	}
	return f
}

// The head never learns that a remove or copy failed. A step must then fail rather than compute
// on other rows than the head assumes.
func TestUnreportedFailuresNeverChangeAToken(t *testing.T) {
	var compared, refused int
	for seed := range uint64(50) {
		random, x := rand.New(rand.NewPCG(seed, 0)), fakeExecutor()
		var assumed [2][]engine.Token
		for range 100 {
			seq := engine.SeqID(random.IntN(2))
			var f *wire.Frame
			switch random.IntN(4) {
			case 0:
				f = &wire.Frame{Op: wire.OpRemove, Seq: seq, From: random.IntN(len(assumed[seq]) + 1)}
				assumed[seq] = assumed[seq][:f.From]
			case 1:
				f = &wire.Frame{Op: wire.OpCopy, Seq: seq, Source: 1 - seq, To: len(assumed[1-seq])}
				assumed[seq] = slices.Clone(assumed[1-seq])
			default:
				assumed[seq] = append(assumed[seq], 'a'+random.Int32N(26), 'a'+random.Int32N(26))
				f = continuation(t, x, seq, assumed[seq], len(assumed[seq])-2)
			}
			if f.Op != wire.OpStep && random.IntN(4) == 0 {
				f.Fault = &wire.Fault{Message: "an earlier stage failed"}
			}
			if x.apply(t.Context(), f); f.Op != wire.OpStep {
				continue
			}
			if f.Fault != nil {
				assumed[seq], refused = nil, refused+1
				continue
			}
			fresh := fakeExecutor()
			cold := continuation(t, fresh, 0, assumed[seq], 0)
			fresh.apply(t.Context(), cold)
			if compared++; f.Draws[0].Outputs[0].Token != cold.Draws[0].Outputs[0].Token {
				t.Fatalf("seed %d: sampled %v, but %v from cold", seed, f.Draws, cold.Draws)
			}
		}
	}
	if refused == 0 || compared < 4*refused {
		t.Errorf("%d steps were compared and %d refused", compared, refused)
	}
}

func TestCloseEndsTheRequestsOfALostHead(t *testing.T) {
	x := fakeExecutor()
	x.newRequest(1, &wire.Request{Tokens: []engine.Token{'a'}})
	if x.newRequest(1, &wire.Request{}).Fault == nil || x.newRequest(2, &wire.Request{Tokens: []engine.Token{-1}}).Fault == nil {
		t.Error("a duplicate handle or an invalid token was accepted")
	}
	before := x.env.Running.Load()
	if x.close(); before != 1 || x.env.Running.Load() != 0 {
		t.Errorf("%d requests were running, and %d after close", before, x.env.Running.Load())
	}
}
