package stock

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// TestCompactWindowSurvivesCuts rejects drafts at random places of the ring, restores the
// sequence now and then, and compares it with one that only decodes.
func TestCompactWindowSurvivesCuts(t *testing.T) {
	m := loadTiny(t, gguftest.Named("gemma4", 3), engine.LoadOptions{Batch: 64, Sequences: 2, CompactWindow: true})
	rng, ring := rand.New(rand.NewPCG(1, 2)), m.info.WindowRows
	var blocks []engine.Rows
	for at := 0; at < 3*ring+20; {
		end := at + 1 + rng.IntN(24)
		if edge := (at/ring + 1) * ring; edge > ring && edge < end {
			end = edge
		}
		sameLogits(t, fmt.Sprint("position ", at), feed(t, m, 1, 1, at, end), feed(t, m, 0, 1, at, end))
		blocks = append(blocks, exportRows(t, m, 0, at, end))
		if !bytes.Equal(exportRows(t, m, 1, at, end).Data, blocks[len(blocks)-1].Data) {
			t.Fatalf("the rows at %d differ", at)
		}
		if at = end; rng.IntN(4) == 0 {
			must(t, m.Import(1, 0, blocks))
		}
		if feed(t, m, 1, 2, at, at+1+rng.IntN(30)); !m.Remove(1, at) {
			t.Fatalf("the cut at %d was refused", at)
		}
	}
	if m.Remove(0, ring) {
		t.Error("a cut among overwritten rows was accepted")
	}
	wantError(t, m.Copy(0, 1, ring), "overwritten")
	wantError(t, m.Export(0, 0, blocks[0].Tokens, blocks[0].Data), "overwritten")
}

// TestRollback decodes the same random batches in two contexts, with different rejected
// tokens. One of them also goes through checkpoints. Neither may show in the logits.
func TestRollback(t *testing.T) {
	const sequences, drafts = 3, 4
	o := engine.LoadOptions{Sequences: sequences, Rollback: drafts}
	models := []*model{loadTiny(t, gguftest.Named("qwen35", 4), o), loadTiny(t, gguftest.Named("qwen35", 4), o)}
	rng := rand.New(rand.NewPCG(3, 4))
	for step := range 80 {
		var batches [2]engine.Batch
		var accepted []int // batch entries
		cuts := map[engine.SeqID]int{}
		for seq := range engine.SeqID(sequences) {
			if rng.IntN(3) == 0 && int(seq) != step%sequences {
				continue
			}
			at, n := models[0].sequences[seq].rows, 1+rng.IntN(drafts+1)
			cuts[seq] = at + 1 + rng.IntN(n)
			for pos := at; pos < at+n; pos++ {
				token := rng.Int32N(200)
				if entry := batches[0].Add(token, pos, seq, true); pos < cuts[seq] {
					accepted = append(accepted, entry)
				} else {
					token++
				}
				batches[1].Add(token, pos, seq, true)
			}
		}
		var logits [2][]float32
		for i, m := range models {
			must(t, m.Decode(&batches[i]))
			for _, entry := range accepted {
				row, err := m.logits(entry)
				must(t, err)
				logits[i] = append(logits[i], row...)
			}
			for seq, at := range cuts {
				if !m.Remove(seq, at) {
					t.Fatalf("step %d: the rollback of sequence %d was refused", step, seq)
				}
			}
		}
		sameLogits(t, fmt.Sprint("step ", step), logits[1], logits[0])
		if m, seq := models[1], engine.SeqID(step%sequences); rng.IntN(2) == 0 {
			must(t, m.ImportState(seq, cuts[seq], exportState(t, m, seq)))
		}
	}
	m, at := models[0], models[0].sequences[0].rows
	if feed(t, m, 0, 1, at, at+3); m.Remove(0, at) || !m.Remove(0, at+2) || m.Remove(0, at+1) {
		t.Error("only one rollback, within the last batch, has a snapshot")
	}
}

func TestMisuseIsAnError(t *testing.T) {
	m := loadTiny(t, gguftest.Named("qwen35", 4), engine.LoadOptions{Sequences: 2, Context: 16})
	want := feed(t, m, 0, 1, 0, 8)
	rows, state := exportRows(t, m, 0, 0, 8), exportState(t, m, 0)
	wantError(t, m.Decode(&engine.Batch{}), "0 tokens")
	wantError(t, m.Decode(&engine.Batch{Tokens: []int32{1}}), "differ in length")
	wantError(t, m.Decode(&engine.Batch{Tokens: []int32{1 << 20}, Pos: []int32{0}, Seq: []int32{1}, Logits: []bool{true}}), "token")
	wantError(t, m.probe(2, 0, 1, 1), "sequence id 2")
	wantError(t, m.probe(0, 9, 10, 1), "continues at position 8")
	wantError(t, m.Export(0, 4, 12, rows.Data), "4 to 12")
	wantError(t, m.Import(1, 8, []engine.Rows{rows}), "do not follow")
	wantError(t, m.Import(1, 0, []engine.Rows{rows, rows, rows}), "context of 16")
	wantError(t, m.ImportState(1, 8, state), "0 rows")
	must(t, m.Import(1, 0, []engine.Rows{rows}))
	wantError(t, m.probe(1, 8, 9, 1), "no recurrent state")
	wantError(t, m.ImportState(1, 8, state[4:]), "bytes")
	sameLogits(t, "after errors", feed(t, m, 1, 1, 0, 8), want)
}

// longSequence has room for 128k tokens of 1 KiB, and returns a block of 64.
func longSequence(t testing.TB) (*model, []engine.Rows) {
	m := loadTiny(t, gguftest.Named("qwen3", 4), engine.LoadOptions{Context: 128<<10 + 64, Batch: 64})
	feed(t, m, 0, 1, 0, 64)
	return m, []engine.Rows{exportRows(t, m, 0, 0, 64)}
}

func TestLongRestoreMakesNoSecondCopy(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("peak memory is read from /proc")
	}
	peak := func() (kib int) {
		status, err := os.ReadFile("/proc/self/status")
		must(t, err)
		_, value, _ := strings.Cut(string(status), "VmHWM:")
		_, err = fmt.Sscan(value, &kib)
		must(t, err)
		return kib
	}
	const tokens = 128 << 10
	m, block := longSequence(t)
	must(t, m.Import(0, 0, slices.Repeat(block, tokens/64)))       // the cache takes its memory on first use
	must(t, os.WriteFile("/proc/self/clear_refs", []byte("5"), 0)) // resets the peak
	before := peak()
	must(t, m.Import(0, 0, slices.Repeat(block, tokens/64)))
	feed(t, m, 0, 1, tokens, tokens+1)
	grown, size := peak()-before, tokens*m.info.KV.Bytes()>>10
	if t.Logf("restoring %d KiB raised the peak by %d KiB", size, grown); grown > size/2 {
		t.Error("that is more than the cells need")
	}
	if !bytes.Equal(exportRows(t, m, 0, tokens-64, tokens).Data, block[0].Data) {
		t.Error("the last block changed")
	}
}

func BenchmarkBlocks(b *testing.B) {
	m, block := longSequence(b)
	for _, at := range []int{1 << 10, 128 << 10} {
		must(b, m.Import(0, 0, slices.Repeat(block, at/64)))
		b.Run(fmt.Sprint("import at ", at), func(b *testing.B) {
			for b.Loop() {
				must(b, m.Import(0, at, block))
				m.Remove(0, at)
			}
		})
		b.Run(fmt.Sprint("export at ", at), func(b *testing.B) {
			for b.Loop() {
				must(b, m.Export(0, at-64, at, block[0].Data))
			}
		})
		b.Run(fmt.Sprint("declare ", at), func(b *testing.B) {
			for b.Loop() {
				must(b, m.declareAll(0, at, nil))
			}
		})
	}
}
