// The format of F32, F16 and BF16 weights. ggml rounds a single column differently from a
// batch; this has the bits of its batch kernel, which sums in one vector of the native width.
#ifndef TANDEM_MATMUL_FLOATS_H
#define TANDEM_MATMUL_FLOATS_H

#include "abi.h"
#include "matmul_formats.h"

namespace matmul {

#if defined(__AVX512F__)

using native = __m512;

struct native_sum {
    native lanes;
};

KERNEL __m128 finish(const native_sum * s) {
    auto total = [s](int i) { return _mm512_reduce_add_ps(s[i].lanes); };
    return _mm_setr_ps(total(0), total(1), total(2), total(3));
}

KERNEL native multiply_add(native a, native b, native c) { return _mm512_fmadd_ps(a, b, c); }
KERNEL native load_f16(const uint8_t * p) { return _mm512_cvtph_ps(load32(p)); }
KERNEL native load_bf16(const uint8_t * p) { return _mm512_castsi512_ps(_mm512_slli_epi32(_mm512_cvtepu16_epi32(load32(p)), 16)); }
KERNEL native round_f16(const float * x) { return _mm512_cvtph_ps(_mm512_cvtps_ph(_mm512_loadu_ps(x), _MM_FROUND_TO_NEAREST_INT)); }

#else

using native = floats;
using native_sum = plain_sum;

KERNEL native multiply_add(native a, native b, native c) { return _mm256_fmadd_ps(a, b, c); }
KERNEL native load_f16(const uint8_t * p) { return _mm256_cvtph_ps(load16(p)); }
KERNEL native load_bf16(const uint8_t * p) { return _mm256_castsi256_ps(_mm256_slli_epi32(_mm256_cvtepu16_epi32(load16(p)), 16)); }
KERNEL native round_f16(const float * x) { return _mm256_cvtph_ps(_mm256_cvtps_ph(_mm256_loadu_ps(x), _MM_FROUND_TO_NEAREST_INT)); }

#endif

inline void to_bf16(const float * x, void * out, int n) { ggml_get_type_traits(ggml_type(TYPE_BF16))->from_float_ref(x, out, n); }

template <int Type> struct unquantised {
    static constexpr int values = sizeof(native) / sizeof(float), bytes = values * (Type == TYPE_F32 ? 4 : 2), rows = 4;
    using sum = native_sum;

    // Activations are rounded to the type of the weights.
    struct input {
        native v;

        KERNEL explicit input(const float * x) {
            if constexpr (Type == TYPE_F32) {
                std::memcpy(&v, x, sizeof v);
            } else if constexpr (Type == TYPE_F16) {
                v = round_f16(x);
            } else {
                uint8_t rounded[bytes];
                to_bf16(x, rounded, values);
                v = load_bf16(rounded);
            }
        }
    };

    native v;

    KERNEL void unpack(const uint8_t * p) { v = Type == TYPE_F32 ? load<native>(p) : Type == TYPE_F16 ? load_f16(p) : load_bf16(p); }
    KERNEL void add(sum & s, const input & x) const { s.lanes = multiply_add(v, x.v, s.lanes); }
};

#if defined(__AVX512BF16__)

template <> struct unquantised<TYPE_BF16> {
    static constexpr int values = 32, bytes = 64, rows = 4;
    using sum = native_sum;

    struct input {
        __m512bh v;
        KERNEL explicit input(const float * x) { to_bf16(x, &v, values); }
    };

    __m512bh v;

    KERNEL void unpack(const uint8_t * p) { std::memcpy(&v, p, sizeof v); }
    KERNEL void add(sum & s, const input & x) const { s.lanes = _mm512_dpbf16_ps(s.lanes, v, x.v); }
};

#endif

} // namespace matmul

#endif
