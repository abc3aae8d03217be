// Matrix products on the CPU.
#ifndef TANDEM_MATMUL_H
#define TANDEM_MATMUL_H

// use_matmul registers this package's matrix products with ggml's CPU backend. It is called
// once, before any model is loaded, and does nothing in a build without AVX2.
void use_matmul();

#endif
