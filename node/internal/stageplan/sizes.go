package stageplan

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/capacity"
	"tandem/node/internal/layout"
	"tandem/node/models/gguf"
	"tandem/node/models/slice"
	"tandem/scheduler"
)

// Reader returns the geometry of a header without the weights of each layer. Package calc knows
// the architectures, and imports this one.
type Reader func(*gguf.File) layout.Geometry

// layerTensor matches the name of a layer's tensor. Its groups are the layer and, for routed
// experts, the kind.
var layerTensor = regexp.MustCompile(`^blk\.(\d{1,6})\.(ffn_(?:up|down|gate|gate_up)_(?:ch)?exps)?`)

// File reads the weights, KV rows and sliding window of each layer from a header.
// What weightBytes has beyond its tensors, such as adapters, is spread over the layers.
func (read Reader) File(f *gguf.File, weightBytes int64) layout.Geometry {
	g := read(f)
	g.WeightBytes, g.CanRollback = 0, g.StateBytes > 0
	width, _ := f.Metadata[f.Architecture+".expert_feed_forward_length"].(uint32)
	g.ExpertValues = f.ExpertsUsed * (3*cmp.Or(int(width), g.FeedForward) + 2*g.Embedding)
	if count, _ := f.Metadata[f.Architecture+".expert_count"].(uint32); count > 0 {
		g.ExpertsRead = min(1, float64(f.ExpertsUsed)/float64(count))
	}
	if HasTensor(f, "rope_factors_long.weight") {
		original, _ := f.Metadata[f.Architecture+".rope.scaling.original_context_length"].(uint32)
		g.ShortRope = cmp.Or(int(original), f.ContextLength)
	}
	tied := !HasTensor(f, "output.weight")
	for _, t := range f.Tensors {
		if layout.IsLazy(f.Architecture, t.Name, t.Bytes) {
			g.LazyBytes += t.Bytes
			continue
		}
		g.WeightBytes += t.Bytes
		match := layerTensor.FindStringSubmatch(t.Name)
		switch {
		case match != nil:
			i, _ := strconv.Atoi(match[1]) // at most six digits
			layer := &g.PerLayer[min(i, f.Layers-1)]
			layer.WeightBytes += t.Bytes
			if match[2] != "" {
				layer.ExpertBytes += t.Bytes
			}
		case strings.HasSuffix(t.Name, "token_embd.weight"):
			g.InputBytes += t.Bytes
			if tied && t.Name == "token_embd.weight" {
				g.OutputBytes += t.Bytes
			}
		default:
			g.OutputBytes += t.Bytes
		}
	}
	extra := max(0, weightBytes-g.WeightBytes-g.LazyBytes)
	g.WeightBytes += extra
	for i := range g.PerLayer {
		g.PerLayer[i].WeightBytes += extra / int64(f.Layers)
	}
	return g
}

// Stage is the geometry of layers [from, to) as a pipeline stage. Token embeddings take no
// memory: the table is file-backed, and a stage reads one row per token or none.
func (read Reader) Stage(m *slice.Model, from, to int) layout.Geometry {
	if m.Sparse {
		return read.sparseStage(m, from, to)
	}
	header := m.Header(from, to)
	g := read.File(header, 0)
	if HasTensor(header, "output.weight") { // otherwise the table is the output head
		g.WeightBytes -= g.InputBytes
	}
	g.InputBytes = 0
	if head := m.MTPHeader(); head != nil && to == m.Layers {
		g.MTP = MTPGeometry(header, head)
	}
	return g
}

// sparseStage is a part of the whole model's geometry, because layers keep their numbers.
func (read Reader) sparseStage(m *slice.Model, from, to int) layout.Geometry {
	header := m.Header(0, m.Layers)
	g := read.File(header, 0)
	var states int64
	for _, l := range g.PerLayer {
		states += l.StateBytes
	}
	g.Layers = to - from
	g.KVHeads = g.KVHeads[from:to]
	g.PerLayer = g.PerLayer[from:to]
	g.InputBytes = 0
	if to < m.Layers {
		g.OutputBytes = 0
		g.Vocab = slice.StubTokens
	}
	g.WeightBytes = g.OutputBytes
	if g.StateBytes = g.StateBytes * int64(g.Layers) / int64(m.Layers); states > 0 {
		g.StateBytes = 0
	}
	for _, l := range g.PerLayer {
		g.WeightBytes += l.WeightBytes
		g.StateBytes += l.StateBytes
	}
	if head := m.MTPHeader(); head != nil && to == m.Layers {
		head.Tensors = slices.DeleteFunc(head.Tensors, func(t gguf.Tensor) bool { return !layerTensor.MatchString(t.Name) }) // it shares the others
		g.MTP = MTPGeometry(header, head)
	}
	return g
}

// MTPGeometry describes the head of the model f, which may be a separate file. Its embedding
// table is file-backed and read one row per token, unless it is also its output layer.
func MTPGeometry(f, separate *gguf.File) (g layout.MTPGeometry) {
	if separate == nil || separate.HasMTP() {
		layers, _ := cmp.Or(separate, f).Uint(f.Architecture + ".nextn_predict_layers")
		g.RowValues = int(slices.Max(f.KVHeads)) * (f.KeyLength + f.ValueLength) * max(1, int(min(layers, gguf.MaxLayers)))
		if separate == nil {
			g.Layers = int(min(layers, gguf.MaxLayers))
		}
	}
	if separate != nil {
		for _, t := range separate.Tensors {
			if t.Name != "token_embd.weight" || !HasTensor(separate, "output.weight") {
				g.WeightBytes += t.Bytes
			}
		}
	}
	return g
}

// HasTensor reports whether a header has a tensor of this name, in any layer.
func HasTensor(f *gguf.File, suffix string) bool {
	return slices.ContainsFunc(f.Tensors, func(t gguf.Tensor) bool { return t.Name == suffix || strings.HasSuffix(t.Name, "."+suffix) })
}

// stageSlack covers the small tensors that every stage has, such as RoPE factors.
const stageSlack = 64 << 10

// bytesMax keeps sums over layers and nodes from overflowing.
const bytesMax = 1 << 50

// Sizes is what planning needs of a model.
type Sizes struct {
	Whole, first layout.Geometry // of all layers, and of a stage without the output tensors
	weights      []int64
	output       int64
	table        int64 // the token embeddings
	cuts         []int
	trained      int
	Active       float64
	Group        scheduler.GroupModel
	Sparse       bool   // see slice.Model
	width        int    // values of a token at a cut; 0: Whole.Embedding
	Doubt        string // see slice.Model.Doubt
}

// Sizes are those of rewritten slices if these are proved to equal the whole model, and allow a cut or a group.
// Otherwise they are SparseSizes.
func (read Reader) Sizes(f *gguf.File) (*Sizes, error) {
	m, err := slice.Describe(f)
	if err != nil || len(m.Cuts) == 0 && m.Layers > 1 && m.Units(false)+m.Units(true) == 0 {
		return read.SparseSizes(f)
	}
	return read.sizes(f, m), nil
}

// SparseSizes are those of stages that cut the graph.
func (read Reader) SparseSizes(f *gguf.File) (*Sizes, error) {
	m, err := slice.DescribeSparse(f)
	if err != nil {
		return nil, err
	}
	z := read.sizes(f, m)
	z.Sparse = true
	z.Doubt = m.Doubt()
	z.Group = scheduler.GroupModel{}
	return z, nil
}

// unknownPeriod is assumed for the layers of an untested architecture. Most patterns that llama.cpp
// derives from a layer's number repeat after two or four.
const unknownPeriod = 4

// SizesOnTrial are those of rewritten slices for an owner who has asked for a split. It also accepts a model that is
// neither proved nor known to fail, and then sets Doubt.
func (read Reader) SizesOnTrial(f *gguf.File) (*Sizes, error) {
	if err := slice.Supports(f.Architecture); err != nil && slice.Tested(f.Architecture) {
		return nil, err
	}
	m, err := slice.DescribeAny(f)
	if err != nil {
		return nil, err
	}
	if !slice.Tested(f.Architecture) && m.Layers >= 2*unknownPeriod {
		m.Cuts = slices.DeleteFunc(m.Cuts, func(cut int) bool { return cut%unknownPeriod != 0 })
	}
	z := read.sizes(f, m)
	if z.Doubt = m.Doubt(); z.Doubt != "" {
		z.Group = scheduler.GroupModel{} // only pipelines are compared
	}
	return z, nil
}

func (read Reader) sizes(f *gguf.File, m *slice.Model) *Sizes {
	whole := read.Stage(m, 0, m.Layers)
	group := scheduler.GroupModel{TensorUnits: m.Units(false), ExpertUnits: m.Units(true)}
	for i, l := range whole.PerLayer {
		group.ExpertBytes += l.ExpertBytes
		if heads := int(whole.KVHeads[i]); heads > 0 {
			group.KVHeads = min(heads, cmp.Or(group.KVHeads, heads))
		}
	}
	firstCut := m.Layers
	if len(m.Cuts) > 0 {
		firstCut = m.Cuts[0]
	}
	return &Sizes{Group: group, Whole: whole, first: read.Stage(m, 0, firstCut), weights: m.LayerBytes, output: m.OutputBytes, table: m.InputBytes, width: m.Width,
		cuts: m.Cuts, trained: f.ContextLength, Active: ActiveFraction(f, whole)}
}

// EvenSizes is for a model without a header: it has equal layers, and may be cut anywhere.
func EvenSizes(g layout.Geometry, trained int) *Sizes {
	even, first := scheduler.EvenStageModel(g.Layers, g.WeightBytes, 0), g
	first.Vocab = 0
	return &Sizes{Whole: g, first: first, weights: even.Weights, cuts: even.Cuts, trained: trained, Active: 1}
}

// ActiveFraction is the share of the layers' weights that one token reads.
func ActiveFraction(f *gguf.File, g layout.Geometry) float64 {
	used, _ := f.Metadata[f.Architecture+".expert_used_count"].(uint32)
	count, _ := f.Metadata[f.Architecture+".expert_count"].(uint32)
	var all, experts float64
	for _, l := range g.PerLayer {
		all, experts = all+float64(l.WeightBytes), experts+float64(l.ExpertBytes)
	}
	if experts == 0 || used == 0 || used >= count {
		return 1
	}
	return 1 - experts/all*(1-float64(used)/float64(count))
}

// weightBytes is that of all layers.
func (z *Sizes) weightBytes() int64 { return capacity.Sum(z.weights).Of(0, len(z.weights)) }

// Model is the memory of each layer in a shape. The first stage reads the token embeddings from
// disk, so they take none.
func (z *Sizes) Model(s layout.Shape) scheduler.StageModel {
	buffers := func(g layout.Geometry) int64 {
		plain := s
		plain.GPULayers = 0                          // the larger masks, for stages on the embedded engine or on 0.7.0
		memory, _ := layout.EstimateMemory(g, plain) // the KV type was checked with the flags
		return memory.Compute
	}
	m := scheduler.StageModel{Weights: z.weights, Cuts: z.cuts, Buffers: buffers(z.first) + stageSlack, Activation: 4 * cmp.Or(z.width, z.Whole.Embedding), Active: z.Active, Group: z.Group}
	if len(z.cuts) > 0 {
		m.Buffers += z.first.OutputBytes // the placeholder head of stages before the last
	}
	whole := z.Whole
	if s.CompactWindow {
		whole = compacted(whole, s)
	}
	onHost, onGPU := s, s
	onHost.GPULayers, onGPU.GPULayers = 0, -1
	for i := range z.weights {
		g := whole
		g.Layers, g.KVHeads, g.PerLayer, g.StateBytes = 1, g.KVHeads[i:i+1], g.PerLayer[i:i+1], g.PerLayer[i].StateBytes
		all, _ := layout.EstimateMemory(g, onHost)
		staying, _ := layout.EstimateMemory(g, onGPU)
		m.KV, m.Host = append(m.KV, min(all.KV, bytesMax)), append(m.Host, min(staying.KV, bytesMax))
	}
	m.Output = z.output
	m.Table = z.table
	last, logits := len(m.KV)-1, max(0, buffers(z.Whole)-buffers(z.first)) // they take memory but are no weights
	output, host := z.Whole.MTPBytes(s)
	m.KV[last] += logits + output + host
	m.Host[last] += logits + host
	m.Chunk = s.MicroBatch
	m.Drafts = s.MTP
	var experts int64
	for _, l := range z.Whole.PerLayer {
		experts += l.ExpertBytes
	}
	m.Experts = min(1, float64(max(experts, z.Group.ExpertBytes))/float64(max(1, z.weightBytes())))
	return m
}
