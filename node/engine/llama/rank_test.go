package llama

import (
	"context"
	"math"
	"slices"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// weights are those of a head that the test knows, too.
type weights struct {
	name string
	in   int
	w    []float32
}

func newWeights(w *gguf.Writer, name string, in, out int) weights {
	h := weights{name, in, make([]float32, in*out)}
	for i := range h.w {
		h.w[i] = float32(math.Sin(float64(i*i+len(name)))) / 3
	}
	w.Remove(name)
	shape := []uint64{uint64(in), uint64(out)}
	if strings.HasSuffix(name, ".bias") {
		shape = shape[1:]
	}
	w.Floats(name, gguf.F32, shape, h.w)
	return h
}

// times is the product of the matrix and v.
func (h weights) times(v []float64) []float64 {
	out := make([]float64, len(h.w)/h.in)
	for i, x := range h.w {
		out[i/h.in] += float64(x) * v[i%h.in]
	}
	return out
}

func wide(v []float32) []float64 {
	out := make([]float64, len(v))
	for i, x := range v {
		out[i] = float64(x)
	}
	return out
}

// TestRank compares scores with what the head makes of the rows of the same model
// without one.
func TestRank(t *testing.T) {
	yesNo := gguftest.Qwen3().Reranker()
	answers := newWeights(yesNo, "cls.output.weight", 64, 2)
	score := gguftest.Bert(gguftest.PoolRank)
	dense, bias := newWeights(score, "cls.weight", 32, 32), newWeights(score, "cls.bias", 1, 32)
	out, shift := newWeights(score, "cls.output.weight", 32, 1), newWeights(score, "cls.output.bias", 1, 1)
	for name, tt := range map[string]struct {
		with, without *gguf.Writer
		head          func(row []float64) float64
	}{
		"qwen3": {yesNo, gguftest.Qwen3().Embedder(), func(row []float64) float64 {
			a := answers.times(row)
			return math.Exp(a[0]) / (math.Exp(a[0]) + math.Exp(a[1]))
		}},
		"bert": {score, gguftest.Bert(gguftest.PoolFirst), func(row []float64) float64 {
			row = dense.times(row)
			for i := range row {
				row[i] = math.Tanh(row[i] + float64(bias.w[i]))
			}
			return 1 / (1 + math.Exp(-out.times(row)[0]-float64(shift.w[0])))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			rank, rows := loadWriter(t, tt.with, Options{Sequences: 2}), loadWriter(t, tt.without, Options{Sequences: 2})
			if !rank.info.Pooled || !rank.info.Ranks || rows.info.Ranks {
				t.Fatalf("%+v, without a head %+v", rank.info, rows.info)
			}
			scores := map[float32]bool{}
			for _, text := range []string{"the end of the world", "xyz", "a b c d e f"} {
				tokens := tokenize(t, rank, text)
				got := vector(t, rank, 0, tokens, 64)
				want := tt.head(wide(vector(t, rows, 0, tokens, 64)))
				if len(got) != 1 || math.Abs(float64(got[0])-want) > 1e-4 {
					t.Errorf("%q: %v, want %v", text, got, want)
				}
				scores[got[0]] = true
			}
			if len(scores) != 3 {
				t.Errorf("different texts have equal scores: %v", scores)
			}
		})
	}
}

// TestRankTogether: a score does not depend on what is computed beside it, nor on the
// pieces that a long text is computed in.
func TestRankTogether(t *testing.T) {
	b := loadWriter(t, gguftest.Qwen3().Reranker(), Options{Sequences: 3, Batch: 512, MicroBatch: 32})
	e := engine.New(b, engine.Config{})
	t.Cleanup(func() { _ = e.Close(context.Background()) })
	var texts [][]engine.Token
	for _, n := range []int{1, 20, 3, 9, 5, 30} {
		texts = append(texts, tokenize(t, b, strings.Repeat("the end of it and ", n)))
	}
	rank := func(texts ...[]engine.Token) []float32 {
		t.Helper()
		scores, err := e.Rank(t.Context(), texts)
		if err != nil {
			t.Fatal(err)
		}
		return scores
	}
	together := rank(texts...)
	slices.Reverse(texts)
	backwards := rank(texts...)
	slices.Reverse(texts)
	slices.Reverse(backwards)
	for i, text := range texts {
		alone := rank(text)[0]
		if d := max(math.Abs(float64(alone-together[i])), math.Abs(float64(alone-backwards[i]))); d > 1e-4 {
			t.Errorf("text %d of %d tokens: %v alone, %v and %v with others", i, len(text), alone, together[i], backwards[i])
		}
	}
	if slices.Max(together)-slices.Min(together) < 1e-2 {
		t.Errorf("all texts have the same score: %v", together)
	}
}
