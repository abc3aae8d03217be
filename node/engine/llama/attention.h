// Attention on the CPU.
#ifndef TANDEM_ATTENTION_H
#define TANDEM_ATTENTION_H

// use_attention has ggml's CPU backend compute attention with the kernel of this package.
// It is called once, before any model is loaded.
void use_attention();

struct ggml_backend_buffer_type;
namespace ggml::cpu {
class extra_buffer_type;
}

// register_kernel offers every CPU operation to a kernel. Both arguments must be static.
void register_kernel(ggml_backend_buffer_type & type, ggml::cpu::extra_buffer_type & kernel);

#endif
