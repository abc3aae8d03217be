package stock

import (
	"bytes"
	"errors"
	"math"
	"os"
	"path/filepath"
	"testing"

	"tandem/node/engine"
	"tandem/node/models/gguf/gguftest"
)

// loadCut loads layers [from, to) of a model with eight.
func loadCut(t *testing.T, path string, from, to int, change func(*engine.LoadOptions)) engine.StageBackend {
	t.Helper()
	o := engine.LoadOptions{Path: path, Context: 256, Sequences: 2, Batch: 32, Threads: 1,
		Stage: engine.StageOptions{Input: from > 0, Output: to < 8, From: from, To: to}}
	change(&o)
	b, err := openDriver(t).Load(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return b.(engine.StageBackend)
}

func eightLayers(t *testing.T, arch string) string {
	path := filepath.Join(t.TempDir(), "model.gguf")
	if err := os.WriteFile(path, gguftest.Files(gguftest.Deep(arch, 8))[0], 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestGraphStageRefusesOtherMicroBatches(t *testing.T) {
	path := eightLayers(t, "llama")
	first := loadCut(t, path, 0, 3, func(*engine.LoadOptions) {})
	var b engine.Batch
	for pos := range 20 {
		b.Add(engine.Token(pos), pos, 0, pos == 19)
	}
	values := make([]float32, b.Len()*first.Info().Outlet.Width)
	if err := first.DecodeStage(&b, nil, values); err != nil {
		t.Fatal(err)
	}
	for micro, want := range map[int]error{32: nil, 16: engine.ErrStagesDisagree} {
		last := loadCut(t, path, 3, 8, func(o *engine.LoadOptions) { o.MicroBatch = micro })
		if err := last.DecodeStage(&b, values, nil); !errors.Is(err, want) {
			t.Errorf("micro-batches of %d: got %v, want %v", micro, err, want)
		}
	}
}

func TestGraphStagesDivideWeightsAndStates(t *testing.T) {
	path := eightLayers(t, "qwen35")
	info := func(from, to int) (i engine.Info, stored int) {
		b := loadCut(t, path, from, to, func(*engine.LoadOptions) {})
		m := b.(graphStage).model
		if err := m.probe(0, 0, 30, 1); err != nil {
			t.Fatal(err)
		}
		state, err := m.AppendSequence(nil, 0, math.MaxInt32)
		if err != nil {
			t.Fatal(err)
		}
		return b.Info(), len(state)
	}
	whole, wholeStored := info(0, 8)
	front, frontStored := info(0, 4)
	back, backStored := info(4, 8)
	if front.StateBytes+back.StateBytes != whole.StateBytes || front.KV.Bytes()+back.KV.Bytes() != whole.KV.Bytes() {
		t.Errorf("states of %d and %d bytes, rows of %d and %d", front.StateBytes, back.StateBytes, front.KV.Bytes(), back.KV.Bytes())
	}
	if max(front.SizeBytes, back.SizeBytes) > whole.SizeBytes*2/3 || max(frontStored, backStored) > wholeStored*2/3 {
		t.Errorf("weights: %d and %d of %d bytes; a sequence: %d and %d of %d",
			front.SizeBytes, back.SizeBytes, whole.SizeBytes, frontStored, backStored, wholeStored)
	}
}

func FuzzParseHoles(f *testing.F) {
	raw, holes := []byte("0123456789"), []gap{{1, 3}, {7, 10}}
	stored := make([]byte, packedBytes(len(raw), holes))
	pack(stored, raw, holes)
	f.Add(stored)
	f.Add(stored[:20])
	f.Fuzz(func(t *testing.T, stored []byte) {
		size, holes, rest, err := parseHoles(stored)
		if err != nil || size > 1<<20 {
			return
		}
		raw := make([]byte, size)
		for _, part := range between(holes, size) {
			rest = rest[copy(raw[part.from:part.to], rest):]
		}
		again := make([]byte, packedBytes(size, holes))
		if pack(again, raw, holes); !bytes.Equal(again, stored) {
			t.Errorf("%x becomes %x", stored, again)
		}
	})
}
