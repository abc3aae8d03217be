// Command wholemodel prints a small Grok model with seeded random weights. Grok has no flash
// attention, so the stock engine caches its prompts as whole-sequence states. The recorded
// releases depend on every byte of the output.
package main

import (
	"log"
	"math/rand/v2"
	"os"
	"slices"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

const (
	width   = 64
	experts = 2
)

func main() {
	data, err := grok().Bytes()
	if err != nil {
		log.Fatal(err)
	}
	if _, err := os.Stdout.Write(data); err != nil {
		log.Fatal(err)
	}
}

func grok() *gguf.Writer {
	w := gguftest.Model{Arch: "grok", Name: "tiny grok", Layers: 1, Embedding: width, Heads: 2, KVHeads: 1, HeadDim: width / 2,
		FF: width, Context: 4096, Template: gguftest.ChatML, Type: gguf.F32, Seed: 1}.Writer()
	w.Set("grok.expert_count", uint32(experts))
	w.Set("grok.expert_used_count", uint32(experts)) // all, so that rounding cannot choose another
	w.Set("grok.embedding_scale", float32(1))        // with the default, the last token alone decides the logits
	for _, name := range []string{"attn_output_norm", "layer_output_norm"} {
		w.Floats("blk.0."+name+".weight", gguf.F32, []uint64{width}, slices.Repeat([]float32{1}, width))
	}
	rng := rand.New(rand.NewPCG(1, 1))
	w.Floats("blk.0.ffn_gate_inp.weight", gguf.F32, []uint64{width, experts}, weights(rng, width*experts))
	for _, name := range []string{"ffn_gate_exps", "ffn_up_exps", "ffn_down_exps"} {
		w.Floats("blk.0."+name+".weight", gguf.F32, []uint64{width, width, experts}, weights(rng, width*width*experts))
	}
	return w
}

func weights(rng *rand.Rand, n int) []float32 {
	values := make([]float32, n)
	for i := range values {
		values[i] = float32(rng.NormFloat64() / 8)
	}
	return values
}
