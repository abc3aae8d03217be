// What the matrix products use of ggml. TestMatmulABI compares it with ggml's own headers.
#ifndef TANDEM_MATMUL_ABI_H
#define TANDEM_MATMUL_ABI_H

namespace matmul {

constexpr int OP_MUL_MAT = 29;
constexpr int OP_MUL_MAT_ID = 30;

constexpr int TYPE_F32 = 0;
constexpr int TYPE_F16 = 1;
constexpr int TYPE_Q4_0 = 2;
constexpr int TYPE_Q5_0 = 6;
constexpr int TYPE_Q8_0 = 8;
constexpr int TYPE_Q4_K = 12;
constexpr int TYPE_Q5_K = 13;
constexpr int TYPE_Q6_K = 14;
constexpr int TYPE_I32 = 26;
constexpr int TYPE_BF16 = 30;
constexpr int TYPE_MXFP4 = 39;

} // namespace matmul

extern "C" {
extern float ggml_table_f32_f16[1 << 16];
bool ggml_is_contiguous(const struct ggml_tensor * tensor);
}

#endif
