// Command widemodel prints a small Llama model whose KV blocks have 1 MiB, the size from which the
// disk tier writes them directly. The recorded releases depend on every byte of the output.
package main

import (
	"log"
	"os"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

const (
	width   = 32
	heads   = 32
	headDim = 128
)

func main() {
	w := gguftest.Model{Arch: "llama", Name: "wide llama", Layers: 1, Embedding: width, Heads: heads, KVHeads: heads, HeadDim: headDim,
		FF: width, Context: 4096, Template: gguftest.ChatML, Type: gguf.F16, Seed: 1}.Writer()

	// Without keys, a token's KV is the same at every position, so the recorded blocks compress well.
	const keys = "blk.0.attn_k.weight"
	w.Remove(keys)
	w.Floats(keys, gguf.F16, []uint64{width, heads * headDim}, make([]float32, width*heads*headDim))

	if _, err := w.WriteTo(os.Stdout); err != nil {
		log.Fatal(err)
	}
}
