// Command q4model writes a random quantized model of real proportions to standard output.
package main

import (
	"bufio"
	"flag"
	"log"
	"os"

	"tandem/node/models/gguf/gguftest"
)

func main() {
	model := flag.String("model", "llama", "llama, llama-8b, qwen35, qwen35moe, gemma4, mtp, mtp-wrong, one-layer or narrow")
	mix := flag.String("mix", "Q4_K_M", "tensor types: Q4_K_M, IQ4_XS, UD, UD-MoE or Q8_0")
	flag.Parse()
	w, err := gguftest.Benchmark(*model, *mix)
	if err != nil {
		log.Fatal(err)
	}
	out := bufio.NewWriterSize(os.Stdout, 1<<20)
	if _, err := w.WriteTo(out); err != nil {
		log.Fatal(err)
	}
	if err := out.Flush(); err != nil {
		log.Fatal(err)
	}
}
