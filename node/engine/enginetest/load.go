package enginetest

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"tandem/node/engine"
	"tandem/node/models/gguf"
	"tandem/node/models/slice"
)

// WeightsKey is the GGUF key, of type uint64, from which Load takes Options.Weights. Slices keep it.
const WeightsKey = "enginetest.weights"

// WholeKey is the GGUF key, of type uint64, from which Load takes Options.Whole.TokenBytes.
const WholeKey = "enginetest.whole"

// Load makes the fake of the file that a node loads: a whole model, a pipeline stage or a rank.
// It reads only headers. Context, Sequences, the KV pool, Pooled and Ranks follow lo and the file, and so do
// Batch, MicroBatch, ChatTemplate and Weights unless o sets them. The times in o are those of the
// whole model.
func Load(lo engine.LoadOptions, o Options) (*Backend, error) {
	p, err := readPart(lo.Path)
	if err != nil {
		return nil, err
	}
	if s := lo.Stage; s.CutsGraph() && (p.isWhole() || p.from == s.From && p.to == s.To) {
		p = part{from: s.From, to: s.To, role: s}
	}
	if lo.Stage != p.role || p.isHelper() {
		return nil, fmt.Errorf("enginetest: %s cannot be loaded as %+v", lo.Path, lo.Stage)
	}
	header, err := readHeader(lo)
	if err != nil {
		return nil, err
	}
	weights, _ := header.Uint(WeightsKey)
	o.Weights, o.ChatTemplate = cmp.Or(o.Weights, weights), cmp.Or(o.ChatTemplate, header.ChatTemplate)
	o.Context, o.Sequences = cmp.Or(lo.Context, header.ContextLength), max(lo.Sequences, 1)
	if tokenBytes, ok := header.Uint(WholeKey); ok {
		o.Whole = engine.WholeStates{Bytes: 8, TokenBytes: int(tokenBytes)}
	}
	if lo.Stage.CutsGraph() {
		p.layers = header.Layers
		o.Layers = p.to - p.from
	} else if lo.Stage != (engine.StageOptions{}) {
		o.Whole = engine.WholeStates{}
		o.Layers = 0
	}
	o.KVPool = lo.KVPool
	o.Unified = lo.Unified
	o.Batch = cmp.Or(o.Batch, lo.Batch)
	o.MicroBatch = cmp.Or(o.MicroBatch, min(lo.MicroBatch, o.Batch))
	o.Pooled, o.Ranks = lo.Embeddings || header.IsEmbedding, header.IsReranker
	b := New(p.scale(o))
	b.part, b.info.Layers, b.mu.kv.mask = p, cmp.Or(o.Layers, header.Layers), p.mask()
	return b, nil
}

// LoadExperts makes the fake of an expert helper from its slice. Of o it uses only the times.
func LoadExperts(path string, o Options) (engine.Experts, error) {
	p, err := readPart(path)
	if err != nil {
		return nil, err
	}
	if !p.isHelper() {
		return nil, fmt.Errorf("enginetest: %s is not the slice of an expert helper", path)
	}
	return helper{index: p.rank.Index, options: p.scale(o)}, nil
}

// readHeader reads a part without the output head unchecked, because it has no tokenizer.
func readHeader(lo engine.LoadOptions) (*gguf.File, error) {
	if !lo.Stage.Output || lo.Stage.CutsGraph() {
		return gguf.Open(lo.Path)
	}
	metadata, err := gguf.FullMetadata(lo.Path)
	if err != nil {
		return nil, err
	}
	f := &gguf.File{Metadata: metadata}
	layers, _ := f.Uint(f.Text("general.architecture") + ".block_count")
	f.Layers, f.ChatTemplate = int(layers), f.Text("tokenizer.chat_template")
	return f, nil
}

// readPart describes the slice to which a file belongs, or returns the zero part.
func readPart(path string) (part, error) {
	x, err := slice.ReadIndex(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return part{}, nil
	}
	if err != nil {
		return part{}, err
	}
	p := part{from: x.From, to: x.To, layers: x.Layers, rank: x.Rank}
	p.role = engine.StageOptions{Input: x.From > 0, Output: x.To < x.Layers, Rank: x.Rank != nil}
	if x.Rank != nil {
		p.role.Output = !x.Rank.Last()
	}
	return p, nil
}
