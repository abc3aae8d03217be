package slice

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"tandem/node/models/gguf"
)

// StubTokens is the size of the placeholder vocabulary of stages before the last: one token
// for each sequence id.
const StubTokens = 256

// tensor is a tensor of a slice.
type tensor struct {
	gguf.Tensor
	source string // its name in the model; "": all zeros
	cut    cut    // the part of the source that a rank has; without runs, all of it
}

func renamed(t gguf.Tensor, name string) tensor {
	source := t.Name
	t.Name = name
	return tensor{Tensor: t, source: source}
}

// zeros is a matrix that llama.cpp requires and the stage does not use.
func (m *Model) zeros(name string, rows int) tensor {
	const block, blockBytes = 32, 18 // of Q4_0
	t := gguf.Tensor{Name: name, Type: gguf.F16, Shape: []uint64{uint64(m.Width), uint64(rows)}}
	t.Bytes = 2 * t.Elements()
	if m.Width%block == 0 {
		t.Type, t.Bytes = gguf.Q4_0, t.Elements()/block*blockBytes
	}
	return tensor{Tensor: t}
}

// renumbered selects the tensors of layers [from, to).
func renumbered(all []gguf.Tensor, from, to int) (out []tensor) {
	for _, t := range all {
		if layer, rest, ok := layerOf(t.Name); ok && from <= layer && layer < to {
			out = append(out, renamed(t, fmt.Sprintf("blk.%d.%s", layer-from, rest)))
		}
	}
	return out
}

// tensors are the contents of layers.gguf.
func (m *Model) tensors(from, to int) []tensor {
	if m.Rank != nil && m.Rank.Helper() {
		return m.layerTensors(from, to)
	}
	out := m.tableAndHead(from, to)
	add := func(name string, used bool) {
		t, ok := m.global[name]
		if !ok {
			return
		}
		if out = append(out, renamed(t, name)); !used {
			out[len(out)-1].source = ""
		}
	}
	add(outputNorm, m.HasOutput(to))
	for _, name := range m.shared {
		add(name, true)
	}
	add(positions, from == 0) // later stages add zeros
	if _, biased := m.global[outputBias]; biased && !m.HasOutput(to) {
		out = append(out, tensor{Tensor: gguf.Tensor{Name: outputBias, Type: gguf.F32, Shape: []uint64{StubTokens}, Bytes: 4 * StubTokens}})
	} else {
		add(outputBias, true)
	}
	return append(out, m.layerTensors(from, to)...)
}

// tableAndHead are the embedding table and the output head of a stage. Some architectures refuse a
// file with an output head, and others one without.
func (m *Model) tableAndHead(from, to int) []tensor {
	head := m.global[outputHead]
	switch tied := head.Name != outputHead; {
	case !m.HasOutput(to) && tied && !m.rules.headAsTable:
		return []tensor{m.zeros(embedding, StubTokens)}
	case !m.HasOutput(to):
		return []tensor{m.zeros(embedding, StubTokens), m.zeros(outputHead, StubTokens)}
	case tied, from > 0 && m.rules.headAsTable:
		return []tensor{renamed(head, embedding)}
	case from == 0:
		return []tensor{renamed(m.global[embedding], embedding), renamed(head, outputHead)}
	}
	return []tensor{m.zeros(embedding, m.file.VocabSize), renamed(head, outputHead)}
}

func (m *Model) layerTensors(from, to int) []tensor {
	out := renumbered(m.file.Tensors, from, to)
	for i := range out {
		out[i].cut = m.cuts[out[i].source]
	}
	return out
}

// mtpTensors are the contents of mtp.gguf. As a file of its own the head needs a second output
// layer, but layers.gguf and the stage's KV fingerprint are the same with and without it.
func (m *Model) mtpTensors() (out []tensor) {
	for _, t := range m.file.Tensors {
		if layer, _, ok := layerOf(t.Name); !ok || layer >= m.Layers {
			out = append(out, renamed(t, t.Name))
		}
	}
	return out
}

// MTPHeader describes the multi-token prediction head of the last stage; nil: there is none.
func (m *Model) MTPHeader() *gguf.File {
	if !m.file.HasMTP() {
		return nil
	}
	f := &gguf.File{Metadata: unsplit(m.file.Metadata)}
	for _, t := range m.mtpTensors() {
		f.Tensors = append(f.Tensors, t.Tensor)
	}
	return f
}

// unsplit copies metadata without the keys of a shard.
func unsplit(whole map[string]any) map[string]any {
	out := maps.Clone(whole)
	maps.DeleteFunc(out, func(key string, _ any) bool { return strings.HasPrefix(key, "split.") })
	return out
}

// metadata rewrites the model's keys for layers [from, to).
func (m *Model) metadata(whole map[string]any, from, to int) map[string]any {
	out := unsplit(whole)
	maps.Copy(out, m.edits)
	out[m.key(keyLayers)] = uint32(to - from)
	delete(out, m.key(keyMTP))
	if dense, ok := m.file.Uint(m.key(keyDense)); ok {
		out[m.key(keyDense)] = uint32(max(int(min(dense, uint64(to)))-from, 0))
	}
	if scale, _ := m.file.Float(m.key(keyInputScale)); from > 0 && (scale != 0 || m.rules.scalesInput) {
		out[m.key(keyInputScale)] = float32(1) // the first stage has applied it
	}
	for key, value := range out {
		if name, own := strings.CutPrefix(key, m.key("")); own && m.isPerLayer(name, value) {
			a := value.(gguf.Array)
			out[key] = gguf.Array{Elem: a.Elem, Len: to - from, Values: a.Values[from:to]}
		}
	}
	return out
}

// Header describes layers [from, to), which must exist, as a model of their own, for memory
// estimates and KV fingerprints. VocabSize is the number of logits that the stage reserves.
func (m *Model) Header(from, to int) *gguf.File {
	f := &gguf.File{Summary: m.file.Summary, Version: m.file.Version, Alignment: m.file.Alignment, Metadata: m.metadata(m.file.Metadata, from, to)}
	f.Layers, f.Heads, f.KVHeads = to-from, slices.Clone(f.Heads[from:to]), slices.Clone(f.KVHeads[from:to])
	f.Parameters, f.WeightBytes = 0, 0
	if !m.HasOutput(to) {
		f.VocabSize = StubTokens
	}
	for _, t := range m.tensors(from, to) {
		f.Tensors = append(f.Tensors, t.Tensor)
		f.Parameters += t.Elements()
		f.WeightBytes += t.Bytes
	}
	return f
}
