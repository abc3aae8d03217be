// Command q4model writes a random Q4_K_M model with the shape of Llama 3.2 1B to standard output.
package main

import (
	"log"
	"os"

	"tandem/node/models/gguf/gguftest"
)

func main() {
	m := gguftest.Llama()
	m.Name, m.Context = "random 1B", 131072
	m.Layers, m.Embedding, m.FF = 16, 2048, 8192
	m.Heads, m.KVHeads, m.HeadDim = 32, 8, 64
	if _, err := m.Q4KM(128256).WriteTo(os.Stdout); err != nil {
		log.Fatal(err)
	}
}
