package stock

import (
	"bytes"
	"slices"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

func exportRows(t testing.TB, m *model, seq engine.SeqID, from, to int) engine.Rows {
	t.Helper()
	rows := engine.Rows{Tokens: to - from, Data: make([]byte, (to-from)*m.info.KV.Bytes())}
	if len(rows.Data) > 0 {
		must(t, m.Export(seq, from, to, rows.Data))
	}
	return rows
}

func exportState(t testing.TB, m *model, seq engine.SeqID) []byte {
	t.Helper()
	state := make([]byte, m.info.StateBytes)
	if len(state) > 0 {
		must(t, m.ExportState(seq, state))
	}
	return state
}

// TestRestoreIsExact restores a prefix in every possible way. The rows, the state and the
// logits that follow must be bit-equal to those of the original.
func TestRestoreIsExact(t *testing.T) {
	const size, prefix, end = 64, 320, 362
	rest := []int{prefix, 360, 361, end}
	for name, c := range map[string]struct {
		model, kvType      string
		layers             int // that have rows
		compact, recurrent bool
	}{
		"llama":          {model: "llama", layers: 2},
		"qwen3 q4_0":     {model: "qwen3", kvType: "q4_0", layers: 2},
		"qwen35":         {model: "qwen35", layers: 2, recurrent: true},
		"qwen35moe q8_0": {model: "qwen35moe", kvType: "q8_0", layers: 2, recurrent: true},
		"gemma4":         {model: "gemma4", layers: 6},
		"gemma4 compact": {model: "gemma4", kvType: "q8_0", layers: 6, compact: true},
		"gemma4 shared":  {model: "gemma4-shared", layers: 6, compact: true},
		"mla":            {model: "mla", layers: 2},
		"mamba":          {model: "mamba", recurrent: true},
	} {
		t.Run(name, func(t *testing.T) {
			o := engine.LoadOptions{Batch: size, KVType: c.kvType, CompactWindow: c.compact}
			a := loadTiny(t, gguftest.Named(c.model, 0), o)
			if i := a.info; len(i.KV.Layers) != c.layers || (i.StateBytes > 0) != c.recurrent || (i.WindowRows > 0) != c.compact || i.CanCut == c.recurrent {
				t.Fatalf("info: %+v", i)
			}
			var blocks []engine.Rows
			for at := 0; at < prefix; at += size {
				feed(t, a, 0, 1, at, at+size)
				blocks = append(blocks, exportRows(t, a, 0, at, at+size))
			}
			state := exportState(t, a, 0)
			want := feed(t, a, 0, 1, rest...)

			o.Sequences = 3
			b := loadTiny(t, gguftest.Named(c.model, 0), o)
			importRows := func(seq engine.SeqID, from, to int) {
				if c.layers > 0 {
					must(t, b.Import(seq, from*size, blocks[from:to]))
				}
			}
			resume := func(seq engine.SeqID) []float32 {
				if c.recurrent {
					must(t, b.ImportState(seq, prefix, state))
				}
				return feed(t, b, seq, 1, rest...)
			}
			check := func(what string, seq engine.SeqID) {
				sameLogits(t, what, resume(seq), want)
				if !bytes.Equal(exportRows(t, b, seq, 200, end).Data, exportRows(t, a, 0, 200, end).Data) ||
					!bytes.Equal(exportState(t, b, seq), exportState(t, a, 0)) {
					t.Fatalf("%s: the rows or the state differ", what)
				}
			}

			feed(t, b, 2, 7, 0, 10)
			importRows(2, 0, 2)
			feed(t, b, 1, 1, 0, size)
			importRows(2, 2, 5)
			check("import in pieces over another text", 2)

			importRows(1, 1, 5)
			check("import after resident rows", 1)

			must(t, b.Copy(1, 0, prefix))
			check("copy", 0)

			if b.Remove(0, prefix) == c.recurrent {
				t.Fatal("Remove contradicts CanCut")
			}
			check("rewind", 0)

			must(t, b.Copy(0, 2, end))
			sameLogits(t, "whole copy", feed(t, b, 2, 1, end, end+1), feed(t, a, 0, 1, end, end+1))

			if clear(blocks[0].Data); c.layers == 0 {
				clear(state)
			}
			importRows(0, 0, 5)
			if slices.Equal(resume(0), want) {
				t.Fatal("the logits do not depend on what was restored")
			}
		})
	}
}
