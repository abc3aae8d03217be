// Command tinymodel writes a small GGUF model with seeded random weights, for end-to-end tests.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"

	"tandem/node/models/gguf/gguftest"
)

const layersMax = 512 // llama.cpp's limit

func main() {
	arch := flag.String("arch", "qwen35", "one of "+strings.Join(gguftest.Names(), ", "))
	layers := flag.Int("layers", 0, "number of layers; 0: the architecture's default")
	out := flag.String("o", "", "file to write")
	flag.Parse()
	if err := write(*arch, *layers, *out); err != nil {
		fmt.Fprintln(os.Stderr, "tinymodel:", err)
		os.Exit(1)
	}
}

func write(arch string, layers int, path string) error {
	switch {
	case !slices.Contains(gguftest.Names(), arch):
		return fmt.Errorf("-arch is %q; use one of %s", arch, strings.Join(gguftest.Names(), ", "))
	case layers < 0 || layers > layersMax:
		return fmt.Errorf("-layers is %d; use 0 to %d", layers, layersMax)
	case path == "":
		return errors.New("-o is missing; name the file to write")
	}
	data, err := gguftest.Named(arch, layers).Bytes()
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o644)
}
