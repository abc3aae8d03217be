package safetensors

import (
	"math"
	"slices"
)

// This file reads the keys of config.json in which a class differs from Llama.

// scale is a constant factor in the computation, with its key in the GGUF.
type scale struct {
	key   string
	value float32
}

// readGranite reads the four factors that all Granite models have.
func (c *config) readGranite(f fields) {
	for _, names := range [][2]string{
		{"attention_multiplier", "attention.scale"},
		{"embedding_multiplier", "embedding_scale"},
		{"residual_multiplier", "residual_scale"},
		{"logits_scaling", "logit_scale"},
	} {
		value := f.float(names[0], 1)
		if value > math.MaxFloat32 || float32(value) <= 0 { // llama.cpp reads 0 as no factor
			f.fail(names[0], "is %v, allowed are 32-bit numbers above 0", value)
		}
		c.scales = append(c.scales, scale{names[1], float32(value)})
	}
}

func (c *config) readGraniteMoE(f fields) {
	c.readGranite(f)
	c.fusedMLP = "block_sparse_moe"
	c.experts = f.count("num_local_experts", 8)
	c.expertsUsed = f.count("num_experts_per_tok", 2)
	if c.expertsUsed > c.experts {
		f.fail("num_experts_per_tok", "is %d, allowed are up to the %d of num_local_experts", c.expertsUsed, c.experts)
	}
}

// readGraniteHybrid accepts the Granite 4.0 models that have neither Mamba layers nor experts.
// They compute what a dense Granite does, under other tensor names.
func (c *config) readGraniteHybrid(f fields) {
	c.readGranite(f)
	c.fusedMLP = "shared_mlp"
	c.ff = f.count("shared_intermediate_size", 1024)
	// The class takes all layers for Mamba layers if the list is missing.
	layers := get(f, "layer_types", []string(nil), "a list of names")
	if len(layers) != int(c.layers) || slices.ContainsFunc(layers, func(kind string) bool { return !isFullAttention(kind) }) {
		f.fail("layer_types", "does not list %d attention layers, and Mamba layers cannot be converted. A GGUF of the model may work", c.layers)
	}
	if experts := f.float("num_local_experts", 8); experts != 0 {
		f.fail("num_local_experts", "is %v, allowed in this class is 0. A GGUF of the model may work", experts)
	}
	if kind := f.text("position_embedding_type", ""); kind != "rope" {
		f.fail("position_embedding_type", "is %s, allowed is rope", quote(kind))
	}
}

// noRopeInterval is fixed in llama.cpp: every fourth layer of SmolLM3 has no rotary embedding.
const noRopeInterval = 4

func (c *config) readSmolLM3(f fields) {
	f.only("mlp_bias", "false")
	if !f.has("no_rope_layers") {
		f.only("no_rope_layer_interval", "4")
		return
	}
	usesRope := get(f, "no_rope_layers", []int(nil), "a list of 0 and 1")
	for i := range int(c.layers) {
		if i >= len(usesRope) || (usesRope[i] == 0) != ((i+1)%noRopeInterval == 0) {
			f.fail("no_rope_layers", "differs at layer %d from what the engine computes; allowed is 0 for every fourth layer and 1 for the others", i)
			return
		}
	}
}
