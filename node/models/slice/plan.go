package slice

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"tandem/internal/platform"
	"tandem/node/models/gguf"
)

// NewPlan lays out the slice of layers [from, to). It reads and validates only the headers of
// the model's files, and needs no proof; see DescribeAny. Extent.Part counts the shards, then the adapters.
func NewPlan(shards, adapters []string, from, to int) (*Index, error) {
	return Part{From: from, To: to}.Plan(shards, adapters)
}

// Part names a slice: layers [From, To), of which a rank has a share.
type Part struct {
	From, To int
	Rank     *Rank
	Sparse   bool // see Model

	mtp string // see MTPPart
}

// MTPPart is the slice that has only a copy of the separate prediction head with a digest, as Stage.MTP.
// Its Plan takes that file as the first shard.
func MTPPart(digest string) Part { return Part{To: 1, mtp: digest} }

// String is the end of the name of the slice's directory.
func (p Part) String() string {
	if p.mtp != "" {
		return fmt.Sprintf("mtp-%.16s", p.mtp)
	}
	if p.Rank != nil {
		return p.Rank.String()
	}
	name := fmt.Sprintf("%d-%d", p.From, p.To)
	if p.Sparse {
		name += sparseSuffix
	}
	return name
}

// Plan is NewPlan for any slice.
func (p Part) Plan(shards, adapters []string) (*Index, error) {
	if p.mtp != "" {
		x := &Index{Version: Version, To: 1, Layers: 1, Width: 1}
		return x, x.addCopy(mtpFile, shards[0], 0, nil)
	}
	if p.Sparse {
		return p.planSparse(shards, adapters)
	}
	from, to := p.From, p.To
	whole, err := gguf.OpenShards(shards)
	if err != nil {
		return nil, err
	}
	m, err := DescribeAny(whole)
	if err == nil && p.Rank != nil {
		if m, err = m.ForRank(*p.Rank); len(adapters) > 0 {
			err = unsupported(whole.Architecture, "groups do not support LoRA adapters")
		}
	}
	if err == nil {
		err = m.Check(from, to)
	}
	if err != nil {
		return nil, err
	}
	x := &Index{Version: Version, From: from, To: to, Layers: m.Layers, Width: m.Width, Tokens: whole.VocabSize, Graph: m.graph()}
	if x.Rank = m.Rank; x.Rank != nil {
		x.Sums, x.ExpertsUsed = m.sums(), whole.ExpertsUsed
		x.SharedExpert = slices.ContainsFunc(whole.Tensors, func(t gguf.Tensor) bool { return strings.HasSuffix(t.Name, ".ffn_down_shexp.weight") })
	}
	if err := x.addWeights(m, shards); err != nil {
		return nil, err
	}
	for i, path := range adapters {
		if err := x.addAdapter(whole, path, len(shards)+i); err != nil {
			return nil, err
		}
	}
	return x, nil
}

func (x *Index) addWeights(m *Model, shards []string) error {
	sources := map[string]Range{}
	for i, path := range shards {
		if _, err := locate(path, i, sources); err != nil {
			return err
		}
	}
	full, err := gguf.FullMetadata(shards[0])
	if err != nil {
		return err
	}
	metadata := m.metadata(full, x.From, x.To)
	tensors := m.tensors(x.From, x.To)
	if m.Rank != nil && m.Rank.Helper() { // as a later part of a split file, it need not be a model
		return x.add(layersFile, map[string]any{"general.architecture": m.file.Architecture, "split.no": uint16(1), "split.count": uint16(2)}, tensors, sources)
	}
	if m.HasOutput(x.To) {
		if err := x.add(layersFile, metadata, tensors, sources); err != nil {
			return err
		}
		if m.Rank != nil { // the embeddings come first
			x.EmbeddingType, x.EmbeddingOffset = tensors[0].Type, x.Files[0].Extents[0].At
		}
		if !m.file.HasMTP() {
			return nil
		}
		return x.add(mtpFile, unsplit(full), m.mtpTensors(), sources)
	}
	stub := maps.Clone(metadata)
	maps.DeleteFunc(stub, func(key string, value any) bool { // drivers read the tokenizer's flags and template from here
		_, isArray := value.(gguf.Array)
		return strings.HasPrefix(key, "tokenizer.ggml.") && (isArray || strings.HasSuffix(key, "_id"))
	})
	stub["tokenizer.ggml.model"], stub[m.key("vocab_size")] = "none", uint32(StubTokens)
	if err := x.add(layersFile, stub, tensors, sources); err != nil {
		return err
	}
	if x.From > 0 {
		return x.add(vocabFile, metadata, nil, sources)
	}
	table := m.global[embedding]
	if err := x.add(vocabFile, metadata, []tensor{renamed(table, embedding)}, sources); err != nil {
		return err
	}
	x.EmbeddingType, x.EmbeddingOffset = table.Type, x.Files[1].Extents[0].At
	return nil
}

func (x *Index) addAdapter(whole *gguf.File, path string, part int) error {
	if _, err := whole.CheckAdapter(path); err != nil {
		return err
	}
	sources := map[string]Range{}
	all, err := locate(path, part, sources)
	if err != nil {
		return err
	}
	for _, t := range all {
		if _, _, ok := layerOf(t.Name); !ok && !strings.HasSuffix(t.Name, "_norm.weight") { // llama.cpp ignores an adapter's norms
			return unsupported(whole.Architecture, "its LoRA adapter has the tensor %s, which is outside the layers", t.Name)
		}
	}
	tensors := renumbered(all, x.From, x.To)
	metadata, err := gguf.FullMetadata(path)
	if err != nil || len(tensors) == 0 {
		return err
	}
	return x.add(fmt.Sprintf("%s%d.gguf", adapterPrefix, part), metadata, tensors, sources)
}

func readHeader(path string) (header *gguf.File, size int64, err error) {
	file, err := platform.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, 0, err
	}
	header, err = gguf.ReadPart(file, info.Size())
	return header, info.Size(), err
}

// locate returns the tensors of one file and records where they are.
func locate(path string, part int, sources map[string]Range) ([]gguf.Tensor, error) {
	header, _, err := readHeader(path)
	if err != nil {
		return nil, err
	}
	for _, t := range header.Tensors {
		sources[t.Name] = Range{Part: part, Offset: header.DataOffset + t.Offset, Bytes: t.Bytes}
	}
	return header.Tensors, nil
}

// add appends a GGUF file. Keys are sorted, so an interrupted copy resumes with the same layout.
func (x *Index) add(name string, metadata map[string]any, tensors []tensor, sources map[string]Range) error {
	var w gguf.Writer
	for _, key := range slices.Sorted(maps.Keys(metadata)) {
		w.Set(key, metadata[key])
	}
	for _, t := range tensors {
		w.Declare(t.Tensor)
	}
	head, offsets, size, err := w.Layout()
	if err != nil {
		return err
	}
	file := File{Name: name, Head: head, Size: size}
	for i, t := range tensors {
		switch {
		case t.source == "" || t.cut.zeros:
		case t.cut.runs != nil:
			file.Extents = append(file.Extents, t.cut.extents(sources[t.source], offsets[i])...)
		default:
			file.Extents = append(file.Extents, Extent{Range: sources[t.source], At: offsets[i]})
		}
	}
	x.Files = append(x.Files, file)
	return nil
}
