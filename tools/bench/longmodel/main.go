// Command longmodel writes a random model to standard output whose KV, 16 KiB per token,
// dwarfs its weights, so that a CPU can produce long prefixes of a realistic size.
package main

import (
	"log"
	"os"

	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

func main() {
	m := gguftest.Llama()
	m.Layers, m.Heads, m.KVHeads, m.HeadDim = 8, 4, 4, 128
	m.Context, m.Type = 131072, gguf.Q8_0 // on ARM, F16 kernels round by batch size
	if _, err := os.Stdout.Write(m.Bytes()); err != nil {
		log.Fatal(err)
	}
}
