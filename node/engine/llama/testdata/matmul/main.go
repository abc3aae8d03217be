// Command matmul compares the matrix products of package llama with ggml's: bit for bit, or
// with -bench for speed.
package main

// #cgo CXXFLAGS: -std=c++17 -O1
// int check_products(void);
// void bench_products(int k);
import "C"

import (
	"flag"
	"os"

	_ "tandem/node/engine/llama" // links the kernels and ggml
)

func main() {
	width := flag.Int("bench", 0, "measure rows of this many weights, a multiple of 256")
	flag.Parse()
	if *width > 0 {
		C.bench_products(C.int(*width))
		return
	}
	os.Exit(int(C.check_products()))
}
