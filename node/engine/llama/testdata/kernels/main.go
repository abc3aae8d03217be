// Command kernels checks package kernels on the embedded ggml, or with -bench measures its
// matrix products.
package main

// #cgo CXXFLAGS: -std=c++23 -O1 -Wno-psabi
// int check_kernels(void);
// void bench_products(int variant, int width);
import "C"

import (
	"flag"
	"os"

	_ "tandem/node/engine/llama" // links the kernels and ggml
)

func main() {
	width := flag.Int("bench", 0, "measure rows of this many weights, a multiple of 256")
	variant := flag.Int("variant", 0, "the variant to measure; 0 is the fastest")
	flag.Parse()
	if *width > 0 {
		C.bench_products(C.int(*variant), C.int(*width))
		return
	}
	os.Exit(int(C.check_kernels()))
}
