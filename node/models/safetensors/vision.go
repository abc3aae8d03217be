package safetensors

import (
	"fmt"
	"slices"
	"strings"

	"tandem/node/models/gguf"
)

const (
	preprocessorName = "preprocessor_config.json"
	textPrefix       = "model.text_model."
	visionPrefix     = "model.vision_model."
	connectorName    = "model.connector.modality_projection.proj.weight"

	// Far above published models; they keep a row of any tensor small.
	maxVisionWidth = 1 << 15
	maxImageSide   = 1 << 13
	maxScaleFactor = 8
)

// visionClasses are SmolVLM and its relatives: a SigLIP encoder in front of a Llama.
var visionClasses = []string{"Idefics3ForConditionalGeneration", "SmolVLMForConditionalGeneration"}

// readVisionModel reads the language model into m and the encoder into m.Projector.
func (m *Model) readVisionModel(files Files, f fields) error {
	text := f.object("text_config")
	text.only("model_type", `"llama"`)
	if err := m.readGenerator(files, text, "LlamaForCausalLM"); err != nil {
		return err
	}
	c := m.design.(*config)
	c.tied = f.flag("tie_word_embeddings")
	p, err := readProjector(files, f, c.embedding)
	m.design, m.Projector = languageModel{c}, &Model{kind: m.kind, design: p}
	return err
}

// languageModel is a Llama inside a vision model.
type languageModel struct{ *config }

func (l languageModel) tensors() []tensor {
	all := l.config.tensors()
	for i, t := range all {
		if rest, ok := strings.CutPrefix(t.from, "model."); ok {
			all[i].from = textPrefix + rest
		}
	}
	return all
}

func (l languageModel) unused(name string) bool { return inProjector(name) || l.config.unused(name) }

func inProjector(name string) bool {
	return strings.HasPrefix(name, visionPrefix) || name == connectorName
}

// projector is the vision encoder with its connector, libmtmd's type idefics3.
type projector struct {
	layers, embedding, ff, heads uint32
	tile, patch, longestEdge     uint32 // pixels
	scale, output                uint32
	epsilon                      float64
	mean, deviation              []float32
}

// readProjector fills in the transformers library's defaults, which newer files leave out.
func readProjector(files Files, f fields, output uint32) (*projector, error) {
	bounded := func(f fields, name string, def, most uint32) uint32 {
		n := f.count(name, def)
		if n > most {
			f.fail(name, "is %d, allowed are up to %d", n, most)
		}
		return min(n, most)
	}
	v := f.object("vision_config")
	v.only("hidden_act", `"gelu_pytorch_tanh"`)
	v.only("num_channels", "3")
	f.only("quantization_config")
	p := &projector{
		layers: bounded(v, "num_hidden_layers", 12, gguf.MaxLayers), heads: v.count("num_attention_heads", 16),
		embedding: bounded(v, "hidden_size", 1152, maxVisionWidth), ff: bounded(v, "intermediate_size", 3072, maxVisionWidth),
		tile: bounded(v, "image_size", 224, maxImageSide), patch: bounded(v, "patch_size", 32, maxImageSide),
		scale: bounded(f, "scale_factor", 2, maxScaleFactor), output: output, epsilon: v.float("layer_norm_eps", 1e-6),
	}
	if p.embedding%p.heads != 0 {
		v.fail("hidden_size", "is %d, allowed are multiples of the %d heads", p.embedding, p.heads)
	}
	if side := p.tile / p.patch; side == 0 || side%p.scale != 0 {
		v.fail("image_size", "is %d, or %d patches; allowed are multiples of the scale_factor %d", p.tile, side, p.scale)
	}
	if *f.err != nil {
		return nil, *f.err
	}
	pre := fields{file: preprocessorName, err: new(error)}
	if there, err := files.decode(preprocessorName, &pre.raw); err != nil {
		return nil, err
	} else if !there {
		return nil, refuse(preprocessorName, "", "is missing")
	}
	pre.only("do_normalize", "true")
	p.longestEdge = bounded(pre.object("size"), "longest_edge", 4*p.tile, maxImageSide)
	channels := func(name string) []float32 {
		values := get(pre, name, []float32{0.5, 0.5, 0.5}, "three numbers")
		if len(values) != 3 || name == "image_std" && slices.Min(values) <= 0 {
			pre.fail(name, "is %v, allowed are three positive numbers", values)
		}
		return values
	}
	p.mean, p.deviation = channels("image_mean"), channels("image_std")
	return p, *pre.err
}

func (p *projector) unused(name string) bool { return !inProjector(name) }

func (p *projector) keys(w *gguf.Writer) {
	set := func(name string, value any) { w.Set("clip.vision."+name, value) }
	w.Set("general.architecture", "clip")
	w.Set("general.type", "mmproj")
	w.Set("clip.projector_type", "idefics3")
	w.Set("clip.has_vision_encoder", true)
	w.Set("clip.use_gelu", true)
	set("block_count", p.layers)
	set("embedding_length", p.embedding)
	set("feed_forward_length", p.ff)
	set("attention.head_count", p.heads)
	set("attention.layer_norm_epsilon", float32(p.epsilon))
	set("image_size", p.tile)
	set("preproc_image_size", p.longestEdge)
	set("patch_size", p.patch)
	set("projection_dim", p.output)
	set("projector.scale_factor", p.scale)
	set("image_mean", p.mean)
	set("image_std", p.deviation)
}

func (p *projector) tensors() []tensor {
	width, ff, patch, side := uint64(p.embedding), uint64(p.ff), uint64(p.patch), uint64(p.tile/p.patch)
	all := []tensor{
		{name: "mm.model.fc.weight", from: connectorName, shape: []uint64{width * uint64(p.scale*p.scale), uint64(p.output)}},
		{name: "v.position_embd.weight", from: visionPrefix + "embeddings.position_embedding.weight", shape: []uint64{width, side * side}, exact: true},
	}
	withBias := func(name, from string, shape ...uint64) {
		all = append(all, tensor{name: "v." + name + ".weight", from: visionPrefix + from + ".weight", shape: shape, exact: len(shape) > 2},
			tensor{name: "v." + name + ".bias", from: visionPrefix + from + ".bias", shape: shape[len(shape)-1:]})
	}
	withBias("patch_embd", "embeddings.patch_embedding", patch, patch, 3, width)
	for i := range p.layers {
		name, from := fmt.Sprintf("blk.%d.", i), fmt.Sprintf("encoder.layers.%d.", i)
		withBias(name+"ln1", from+"layer_norm1", width)
		for _, part := range []string{"q", "k", "v", "out"} {
			withBias(name+"attn_"+part, from+"self_attn."+part+"_proj", width, width)
		}
		withBias(name+"ln2", from+"layer_norm2", width)
		withBias(name+"ffn_up", from+"mlp.fc1", width, ff)
		withBias(name+"ffn_down", from+"mlp.fc2", ff, width)
	}
	withBias("post_ln", "post_layernorm", width)
	return all
}
