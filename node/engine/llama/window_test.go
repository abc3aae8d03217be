package llama

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

// windowed is a sliding-window model whose rows do not depend on batch sizes.
func windowed(window int) *gguf.Writer {
	m := gguftest.Gemma3()
	m.Window = window
	return m.Writer()
}

func randomTokens(seed uint64, n int) []engine.Token {
	rng := rand.New(rand.NewPCG(seed, 0))
	tokens := make([]engine.Token, n)
	for i := range tokens {
		tokens[i] = engine.Token(3 + rng.IntN(250))
	}
	return tokens
}

// prefillBlocks computes tokens in full batches and exports each block after the batch
// that completes it, as the engine does.
func (s *stream) prefillBlocks(tokens []engine.Token, size int) []engine.Rows {
	s.t.Helper()
	var blocks []engine.Rows
	for batch := range slices.Chunk(tokens, s.m.info.Batch) {
		from := s.pos / size * size
		s.prefill(batch)
		for ; from+size <= s.pos; from += size {
			blocks = append(blocks, engine.Rows{Tokens: size, Data: export(s.t, s.m, s.seq, from, from+size)})
		}
	}
	return blocks
}

func TestCompactWindowSize(t *testing.T) {
	for _, c := range []struct {
		name        string
		model       *gguf.Writer
		options     Options
		rows, batch int
	}{
		{"defaults", windowed(1024), Options{Context: 4096}, 1536, 512},
		{"large batch", windowed(128), Options{Context: 4096, Batch: 2048}, 768, 512},
		{"large block", windowed(128), Options{Context: 4096, Block: 1024}, 1536, 512},
		{"batch of one", windowed(64), Options{Context: 4096, Batch: 1}, 256, 1},
		{"nothing saved", windowed(1024), Options{Context: 1536, Batch: 1024}, 0, 1024},
		{"no window", gguftest.Llama().Writer(), Options{Context: 4096, Batch: 1024}, 0, 1024},
		{"embeddings", windowed(64), Options{Context: 4096, Embeddings: true}, 0, 512},
	} {
		c.options.CompactWindow = true
		if info := loadWriter(t, c.model, c.options).info; info.WindowRows != c.rows || info.Batch != c.batch {
			t.Errorf("%s: %d rows and a batch of %d, want %d and %d", c.name, info.WindowRows, info.Batch, c.rows, c.batch)
		}
	}
}

// Any mix of decoding, importing, cutting and copying yields the rows of a cold prefill,
// bit for bit, and exactly the calls that need overwritten rows are refused.
func TestRandomKVOperations(t *testing.T) {
	if testing.Short() {
		t.Skip("long property run")
	}
	for seed, c := range []struct {
		window, batch, block int
		kv                   string
		compact              bool
	}{
		{64, 192, 64, "f16", true}, // no padding to spare
		{200, 40, 24, "q8_0", true},
		{16, 106, 150, "f16", true},
		{64, 128, 64, "f16", false},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			const context, sequences = 1200, 3
			m := loadWriter(t, windowed(c.window), Options{Context: context, Sequences: sequences, Batch: c.batch, Block: c.block, KVType: c.kv, CompactWindow: c.compact})
			rng, tokens := rand.New(rand.NewPCG(uint64(seed), 1)), randomTokens(1, context)
			want := (&stream{t: t, m: m}).prefillBlocks(tokens, c.block)
			m.Remove(0, 0)
			var held, lost [sequences]int
			resumable := func(seq engine.SeqID, n int) bool {
				return n == 0 || lost[seq] == 0 || n >= lost[seq]+max(c.window, c.block)
			}
			for step := range 250 {
				seq := rng.Int32N(sequences)
				other, cut := (seq+1)%sequences, max(0, held[seq]-rng.IntN(1<<rng.IntN(10)))
				remove := func(n int) bool {
					ok := m.Remove(seq, n)
					if ok != resumable(seq, n) {
						t.Fatalf("step %d: Remove at %d of %d with %d lost: %v", step, n, held[seq], lost[seq], ok)
					}
					if ok {
						held[seq], lost[seq] = n, min(n, lost[seq])
					}
					return ok
				}
				switch op := rng.IntN(6); {
				case held[seq]+max(c.batch, c.block) > context:
					remove(0)
				case op == 0:
					remove(cut)
				case op == 1 && cut > 0:
					err := m.Copy(seq, other, cut)
					if (err == nil) != resumable(seq, cut) {
						t.Fatalf("step %d: Copy of %d with %d lost: %v", step, cut, lost[seq], err)
					}
					if held[other], lost[other] = cut, lost[seq]; err != nil {
						held[other], lost[other] = 0, 0
					}
				case op == 2 && remove(held[seq]/c.block*c.block):
					blocks := want[held[seq]/c.block:]
					blocks = blocks[:min(len(blocks), 1+rng.IntN(400/c.block))]
					if err := m.Import(seq, held[seq], blocks); err != nil {
						t.Fatal(err)
					}
					held[seq] += len(blocks) * c.block
				default: // two sequences share a batch
					var b engine.Batch
					n := []int{1, 1 + rng.IntN(c.batch), c.batch}[rng.IntN(3)]
					var counts [sequences]int
					counts[seq], counts[other] = n, min(c.batch-n, context-held[other], 2)
					for id, n := range counts {
						for i := range n {
							b.Add(tokens[held[id]], held[id], engine.SeqID(id), i == n-1)
							held[id]++
						}
					}
					if err := m.Decode(&b); err != nil {
						t.Fatal(err)
					}
					export(t, m, seq, (held[seq]-n)/c.block*c.block, held[seq])
				}
				got := make([]byte, len(want[0].Data))
				for id := range engine.SeqID(sequences) {
					if c.compact {
						lost[id] = max(lost[id], held[id]-m.info.WindowRows)
					}
					for i, block := range want {
						from, to := i*c.block, (i+1)*c.block
						err := m.Export(id, from, to, got)
						if (err == nil) != (from >= lost[id] && to <= held[id]) || err == nil && !bytes.Equal(got, block.Data) {
							t.Fatalf("step %d: block at %d of a sequence that holds %d to %d is wrong; error: %v", step, from, lost[id], held[id], err)
						}
					}
				}
			}
		})
	}
}

// compactRestore checks that a prefix restored past the end of the ring continues with
// the same logits as the computed one.
func compactRestore(t *testing.T, m *model) {
	const prefix = 320
	if rows := m.info.WindowRows; rows == 0 || rows >= prefix {
		t.Fatalf("a ring of %d rows does not wrap", rows)
	}
	tokens := randomTokens(2, prefix+3)
	finish := func(seq engine.SeqID) []string {
		s := newStream(t, m, seq, telling(), tokens, nil)
		s.pos = prefix
		s.prefill(tokens[prefix:])
		return s.tell(4)
	}
	blocks := (&stream{t: t, m: m}).prefillBlocks(tokens[:prefix], 40)
	want := finish(0)
	if err := m.Import(1, 0, blocks); err != nil {
		t.Fatal(err)
	}
	if err := m.Copy(0, 2, prefix); err != nil || !m.Remove(0, prefix) {
		t.Fatalf("cannot reuse the prefix: %v", err)
	}
	for seq, name := range []string{"cut", "imported", "copied"} {
		if got := finish(engine.SeqID(seq)); !slices.Equal(got, want) {
			t.Errorf("%s: %v, computed: %v", name, got, want)
		}
	}
}

// A refill of the ring behind resident full-attention rows equals a whole restore.
func TestCompactWindowRefill(t *testing.T) {
	const size, prefix, end = 40, 440, 800
	m := loadWriter(t, windowed(64), Options{Sequences: 3, Context: 1024, Batch: 64, CompactWindow: true})
	tokens := randomTokens(2, end)
	blocks := (&stream{t: t, m: m}).prefillBlocks(tokens, size)[:prefix/size]
	finish := func(seq engine.SeqID, from int) []string {
		for at := from; at < prefix; at += size {
			if err := m.Import(seq, at, blocks[at/size:][:1]); err != nil {
				t.Fatal(err)
			}
		}
		s := newStream(t, m, seq, telling(), tokens[:prefix+3], nil)
		s.pos = prefix
		s.prefill(tokens[prefix : prefix+3])
		return s.tell(4)
	}
	want, from := finish(1, 0), (prefix-m.info.WindowRows)/size*size
	for _, dst := range []engine.SeqID{2, 0} {
		if err := m.KeepFullAttention(0, dst, from); err != nil {
			t.Fatal(err)
		}
		if m.Export(dst, from-size, from, make([]byte, len(blocks[0].Data))) == nil {
			t.Error("a block without its window rows was exported")
		}
		if got := finish(dst, from); !slices.Equal(got, want) {
			t.Errorf("sequence %d: %v, restored whole: %v", dst, got, want)
		}
	}
}

func TestCompactWindowRestore(t *testing.T) {
	compactRestore(t, loadWriter(t, windowed(64), Options{Sequences: 3, Batch: 64, CompactWindow: true}))
}

// The two caches differ only in the order of a sum, and accept each other's blocks.
func TestCompactWindowMatchesFull(t *testing.T) {
	t.Run("F32", func(t *testing.T) { compactMatchesFull(t, gguf.F32, 0.005) })
	// The CPU rounds activations to 8 bits for quantised weights, which can amplify it.
	t.Run("Q8_0", func(t *testing.T) { compactMatchesFull(t, gguf.Q8_0, 0.1) })
}

func compactMatchesFull(t *testing.T, weights gguf.TensorType, tolerance float64) {
	const prefix = 768
	g := gguftest.Gemma3()
	g.Type = weights
	tokens := randomTokens(3, prefix+33)
	var blocks []engine.Rows
	var want []float32
	for _, c := range []struct{ compact, restore bool }{{false, false}, {true, true}, {true, false}, {false, true}} {
		m := loadWriter(t, g.Writer(), Options{Context: 1024, Batch: 128, CompactWindow: c.compact})
		s := newStream(t, m, 0, telling(), tokens[:prefix+1], nil)
		if !c.restore {
			blocks = s.prefillBlocks(tokens[:prefix], 64)
		} else if err := m.Import(0, 0, blocks); err != nil {
			t.Fatal(err)
		}
		s.pos = prefix
		s.prefill(tokens[prefix : prefix+1])
		got := s.follow(32, tokens[prefix+1:])
		if want == nil {
			want = got
		}
		worst := maxDifference(got, want)
		t.Logf("%+v: log-probabilities differ by up to %.2g", c, worst)
		if !(worst <= tolerance) {
			t.Errorf("%+v: the tolerance is %g", c, tolerance)
		}
	}
}

func maxDifference(a, b []float32) float64 {
	worst := 0.0
	for i := range a {
		worst = max(worst, math.Abs(float64(a[i]-b[i])))
	}
	return worst
}
