// Command tinyprojector writes small vision models with seeded random weights into a
// directory, each with its projector, for end-to-end tests.
package main

import (
	"log"
	"os"
	"path/filepath"

	"tandem/node/models/gguf/gguftest"
)

const embedding = 64 // of the generated models

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: tinyprojector DIR")
	}
	for _, arch := range []string{"qwen35", "gemma4"} {
		files := gguftest.Files(gguftest.Named(arch, 0), gguftest.Projector(arch, embedding))
		for i, prefix := range []string{"", "mmproj-"} {
			if err := os.WriteFile(filepath.Join(os.Args[1], prefix+arch+".gguf"), files[i], 0o644); err != nil {
				log.Fatal(err)
			}
		}
	}
}
