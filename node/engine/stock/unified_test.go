package stock

import (
	"bytes"
	"fmt"
	"image"
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

func unifiedOptions(o engine.LoadOptions, pool int) engine.LoadOptions {
	o.KVPool = pool
	o.Unified = true
	return o
}

// twins applies the same operations to a unified cache and to separate streams.
type twins struct {
	t                *testing.T
	unified, streams *model
	rows             [4][][]byte // of each sequence of unified, as they were after their decode
	compared         int
}

func (w *twins) both() []*model { return []*model{w.unified, w.streams} }

func (w *twins) decode(b *engine.Batch) {
	w.t.Helper()
	for _, m := range w.both() {
		must(w.t, m.Decode(b))
	}
	for i, seq := range b.Seq {
		if b.Logits[i] {
			w.compared++
			got, want := entryLogits(w.t, w.unified, i), entryLogits(w.t, w.streams, i)
			tolerance := (slices.Max(want) - slices.Min(want)) / 100
			if !slices.EqualFunc(got, want, func(a, b float32) bool { return max(a-b, b-a) <= tolerance }) {
				w.t.Fatalf("sequence %d, position %d: the logits are %v, want %v", seq, b.Pos[i], got[:4], want[:4])
			}
		}
		w.rows[seq] = append(w.rows[seq], exportRows(w.t, w.unified, seq, int(b.Pos[i]), int(b.Pos[i])+1).Data)
	}
}

func (w *twins) clear(seq engine.SeqID) {
	for _, m := range w.both() {
		m.Remove(seq, 0)
	}
	w.rows[seq] = nil
}

// restore gives dst the first n rows of src, and the state of src.
func (w *twins) restore(src, dst engine.SeqID, n, shared int) {
	var rows []engine.Rows
	for _, row := range w.rows[src][shared:n] {
		rows = append(rows, engine.Rows{Tokens: 1, Data: row})
	}
	state := exportState(w.t, w.unified, src)
	for _, m := range w.both() {
		switch {
		case shared > 0 && m.info.WindowRows > 0:
			must(w.t, m.KeepFullAttention(src, dst, shared))
		case shared > 0:
			must(w.t, m.Copy(src, dst, shared))
		}
		half := len(rows) / 2
		must(w.t, m.Import(dst, shared, rows[:half]))
		must(w.t, m.Import(dst, shared+half, rows[half:]))
		if m.info.Recurrent {
			must(w.t, m.ImportState(dst, n, state))
		}
	}
	w.rows[dst] = slices.Clone(w.rows[src][:n])
}

func (w *twins) checkRow(seq engine.SeqID, row int) {
	w.t.Helper()
	if row >= w.unified.firstIntact(seq) && !bytes.Equal(exportRows(w.t, w.unified, seq, row, row+1).Data, w.rows[seq][row]) {
		w.t.Fatalf("row %d of sequence %d has changed", row, seq)
	}
}

// extent is the number of cells that a step reads, and how many of them are in use.
func extent(t *testing.T, m *model) (cells, used int) {
	c, err := m.census(0)
	must(t, err)
	return c.extent, c.used
}

func TestUnifiedCacheComputesWhatStreamsDo(t *testing.T) {
	need.Long(t)
	const longest, drafts = 500, 3
	for _, name := range []string{"llama", "qwen35", "gemma4", "gemma4-shared", "mla"} {
		t.Run(name, func(t *testing.T) {
			o := engine.LoadOptions{Sequences: 4, Context: 2048, Batch: 32, Block: 8, Rollback: drafts}
			w := &twins{t: t, unified: loadTiny(t, gguftest.Named(name, 0), unifiedOptions(o, 2048)), streams: loadTiny(t, gguftest.Named(name, 0), o)}
			info := w.unified.info
			if !info.Unified || !info.SharesPrefixes || info.KVPool != 2048 || !slices.Equal(info.KV.Layers, w.streams.info.KV.Layers) || info.Engine != w.streams.info.Engine {
				t.Fatalf("info: %+v", info)
			}
			rng, copies := rand.New(rand.NewPCG(7, 8)), 0
			for range 400 {
				seq, other := engine.SeqID(rng.IntN(4)), engine.SeqID(rng.IntN(4))
				n := len(w.rows[seq])
				if n > 0 {
					w.checkRow(seq, rng.IntN(n))
					w.checkRow(seq, n-1)
				}
				switch op := rng.IntN(40); {
				case n > longest-64:
					w.clear(seq)
				case op < 2 && n > 2 && other != seq:
					if !info.Recurrent {
						n -= rng.IntN(3)
					}
					if !w.unified.canResume(seq, n) {
						continue
					}
					for _, m := range w.both() {
						must(t, m.Copy(seq, other, n))
					}
					w.rows[other] = slices.Clone(w.rows[seq][:n])
					copies++
				case op < 4 && n > info.SlidingWindow+2 && other != seq:
					w.restore(seq, other, n, rng.IntN(2)*rng.IntN(n-info.SlidingWindow-2))
				case op < 20:
					w.verifyDrafts(rng, drafts)
				default:
					var b engine.Batch
					for pos, end := n, n+1+rng.IntN(32); pos < end; pos++ {
						b.Add(rng.Int32N(200), pos, seq, pos == end-1)
					}
					w.decode(&b)
				}
			}
			if copies < 5 || w.compared < 400 {
				t.Errorf("only %d copies and %d comparisons", copies, w.compared)
			}
		})
	}
}

// verifyDrafts decodes some tokens of all sequences together, and removes the last ones again.
func (w *twins) verifyDrafts(rng *rand.Rand, drafts int) {
	var b engine.Batch
	width := 1 + rng.IntN(drafts+1)
	for seq, rows := range w.rows {
		for i := range width {
			b.Add(rng.Int32N(200), len(rows)+i, engine.SeqID(seq), true)
		}
	}
	w.decode(&b)
	for seq, rows := range w.rows {
		w.rows[seq] = rows[:len(rows)-rng.IntN(width)]
		for _, m := range w.both() {
			if !m.Remove(engine.SeqID(seq), len(w.rows[seq])) {
				w.t.Fatalf("the drafts of sequence %d could not be removed", seq)
			}
		}
	}
}

func TestUnifiedCacheSharesPrefixesAndClosesGaps(t *testing.T) {
	for _, name := range []string{"llama", "qwen35", "gemma4"} {
		t.Run(name, func(t *testing.T) {
			o := engine.LoadOptions{Sequences: 4, Context: 2048, Batch: 64, Block: 8}
			w := &twins{t: t, unified: loadTiny(t, gguftest.Named(name, 0), unifiedOptions(o, 2048)), streams: loadTiny(t, gguftest.Named(name, 0), o)}
			for _, m := range w.both() {
				feed(t, m, 0, 1, 0, 1500)
				for seq := range engine.SeqID(2) {
					must(t, m.Copy(0, 1+seq, 1500))
					feed(t, m, 1+seq, 2, 1500, 1550)
				}
				feed(t, m, 3, 3, 0, 300)
			}
			if cells, used := extent(t, w.unified); cells != 1900 || used != 1900 {
				t.Fatalf("%d of %d cells are in use, want 1900", used, cells)
			}
			for seq := range engine.SeqID(3) {
				w.clear(seq)
			}
			for pos := 300; pos < 300+moveReads/4; pos++ {
				var b engine.Batch
				b.Add(int32(pos%200), pos, 3, true)
				w.decode(&b)
			}
			if cells, used := extent(t, w.unified); cells != used {
				t.Errorf("a step reads %d cells for %d rows", cells, used)
			}
		})
	}
}

// A short conversation begins with the first tokens of a long one, of which it gets a copy in the window's cache.
func TestUnifiedCacheClosesGapsOfItsWindow(t *testing.T) {
	o := engine.LoadOptions{Sequences: 4, Context: 2048, Batch: 512, MicroBatch: 512, Block: 8}
	w := &twins{t: t, unified: loadTiny(t, gguftest.Named("gemma4", 0), unifiedOptions(o, 2048)), streams: loadTiny(t, gguftest.Named("gemma4", 0), o)}
	for _, m := range w.both() {
		feed(t, m, 0, 1, 0, 500)
		must(t, m.Copy(0, 1, 6))
		feed(t, m, 1, 2, 6, 20)
	}
	w.clear(0)
	for pos := 20; pos < 20+moveReads/8; pos++ {
		var b engine.Batch
		b.Add(int32(pos), pos, 1, true)
		w.decode(&b)
	}
	for cache := range w.unified.unified.caches {
		c, err := w.unified.census(cache)
		if must(t, err); c.extent > cellPadding {
			t.Errorf("cache %d: a step reads %d cells for %d rows", cache, c.extent, c.used)
		}
	}
}

func TestImagesInAUnifiedCache(t *testing.T) {
	for _, arch := range []string{"qwen35", "gemma3", "gemma4"} {
		t.Run(arch, func(t *testing.T) {
			o := engine.LoadOptions{Sequences: 3, Context: 2048, Block: 8}
			v, streams := loadVision(t, arch, unifiedOptions(o, 4096)), loadVision(t, arch, o)
			p := newImagePrompt(t, v, image.Pt(96, 48), image.Pt(40, 64))
			streams.SetMedia(0, p.media)
			want := p.finish(t, streams, 0, 0)
			for _, at := range p.cuts[1 : len(p.cuts)-1] {
				for seq := range engine.SeqID(3) {
					v.Remove(seq, 0)
					v.SetMedia(seq, p.media)
				}
				p.decode(t, v, 0, 0, at)
				must(t, v.Import(1, 0, []engine.Rows{exportRows(t, v.model, 0, 0, at)}))
				if v.info.Recurrent {
					must(t, v.ImportState(1, at, exportState(t, v.model, 0)))
				}
				must(t, v.Copy(0, 2, at))
				for seq, how := range []string{"continued", "restored", "copied"} {
					closeLogits(t, fmt.Sprint(how, " at ", at), p.finish(t, v, engine.SeqID(seq), at), want)
				}
				for row := range at { // renumbering must keep the order of the rows
					if !bytes.Equal(exportRows(t, v.model, 1, row, row+1).Data, exportRows(t, v.model, 0, row, row+1).Data) {
						t.Fatalf("row %d differs after a restore at %d", row, at)
					}
				}
			}
			// Blocks cross to streams in the middle of an image, where the order of its rows matters.
			inside := p.cuts[2] + 13
			tail := exportRows(t, streams.model, 0, inside, p.cuts[3])
			streams.Remove(1, 0)
			streams.SetMedia(1, p.media)
			must(t, streams.Import(1, 0, []engine.Rows{exportRows(t, v.model, 0, 0, inside), tail}))
			if streams.Remove(0, 0); v.info.Recurrent {
				p.decode(t, streams, 0, 0, p.cuts[3])
				must(t, streams.ImportState(1, p.cuts[3], exportState(t, streams.model, 0)))
			}
			closeLogits(t, "mixed rows", p.finish(t, streams, 1, p.cuts[3]), want)
		})
	}
}

func TestMTPInAUnifiedCache(t *testing.T) {
	const prompt, length = 250, 350
	for _, kind := range []string{"qwen35", "glm4moe", "gemma4"} {
		t.Run(kind, func(t *testing.T) {
			m := loadOptions(t, unifiedOptions(headOptions(t, kind, 100), 4096))
			neighbour := newStream(t, m, 0, 100)
			neighbour.generate(t, m, 3, 120)
			s := newStream(t, m, 2, prompt)
			if s.generate(t, m, 3, length); s.right*10 < s.tried*6 || s.right == s.tried {
				t.Errorf("%d of %d predictions were right", s.right, s.tried)
			}
		})
	}
}

func FuzzParseCells(f *testing.F) {
	format := &stateFormat{prefix: []uint32{1, 2}, streams: 1, caches: []section{
		{cellWords: extendedCell, header: []uint32{0, 1, 0, 0}, rows: []rowFormat{{1, 8}}},
		{cellWords: plainCell, header: []uint32{0, 1, 0, 0}, rows: []rowFormat{{1, 4}}},
	}}
	positions := [][]int32{{4, 5, 5}, {5}}
	size, _ := format.encode(nil, positions, 0)
	raw := make([]byte, size)
	format.encode(raw, positions, 0)
	if cells, err := format.parseCells(raw); err != nil || len(cells[0]) != 3 || cells[1][0].pos != 5 {
		f.Fatalf("cells %v: %v", cells, err)
	}
	f.Add(raw)
	f.Fuzz(func(t *testing.T, raw []byte) {
		if cells, err := format.parseCells(raw); err == nil && 8*(len(cells[0])+len(cells[1])) > len(raw) {
			t.Errorf("%d and %d cells in %d bytes", len(cells[0]), len(cells[1]), len(raw))
		}
	})
}
