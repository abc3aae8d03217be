// AVX2 dot products of quantised weights, read in their GGUF layout.
//
// Each result has the bits of ggml's AVX2 dot product: lane i of a sum takes values 4i to
// 4i+3 of every 32, is rounded once per block, and lanes are added in a fixed order.
// Everything else is exact arithmetic, and so free to be rearranged.
//
// An instance of a format is one block of weights, unpacked into registers. A format has:
//   values, bytes   the size of a block
//   rows            how many unpacked blocks fit into the registers
//   input           a block of quantised activations, constructed from floats
//   sum, add        the running dot product
#ifndef TANDEM_MATMUL_FORMATS_H
#define TANDEM_MATMUL_FORMATS_H

#include <cstring>
#include <immintrin.h>

#include "matmul_abi.h"

#define KERNEL inline __attribute__((always_inline))

namespace matmul {

using ints = __m256i;
using floats = __m256;

template <typename T> KERNEL T load(const uint8_t * p) {
    T x;
    std::memcpy(&x, p, sizeof x);
    return x;
}

KERNEL ints load32(const uint8_t * p) { return _mm256_loadu_si256(reinterpret_cast<const ints *>(p)); }
KERNEL __m128i load16(const uint8_t * p) { return _mm_loadu_si128(reinterpret_cast<const __m128i *>(p)); }
KERNEL ints load16_twice(const uint8_t * p) { return _mm256_broadcastsi128_si256(load16(p)); }
KERNEL floats load_half(const uint8_t * p) { return _mm256_set1_ps(ggml_table_f32_f16[load<uint16_t>(p)]); }
KERNEL ints masked(ints x, int mask) { return x & _mm256_set1_epi8(char(mask)); }

// held makes the compiler load a vector once, instead of once for each row that uses it.
template <typename T> KERNEL T held(T x) {
    asm("" : "+x"(x));
    return x;
}

// nibbles returns the low halves of 16 bytes, then the high halves.
KERNEL ints nibbles(const uint8_t * p) { return masked(_mm256_srlv_epi64(load16_twice(p), _mm256_setr_epi64x(0, 0, 4, 4)), 15); }

// dot4 multiplies unsigned by signed bytes and adds each four products.
KERNEL ints dot4(ints u, ints s) {
#if defined(__AVX512VNNI__) && defined(__AVX512VL__)
    return _mm256_dpbusd_epi32(ints{}, u, s);
#elif defined(__AVXVNNI__)
    return _mm256_dpbusd_avx_epi32(ints{}, u, s);
#else
    return _mm256_madd_epi16(_mm256_maddubs_epi16(u, s), _mm256_set1_epi16(1));
#endif
}

KERNEL __m128 fold(floats x) { return _mm256_castps256_ps128(x) + _mm256_extractf128_ps(x, 1); }

// totals returns (x[0] + x[2]) + (x[1] + x[3]) for each of x = f(0) to f(3).
template <typename F> KERNEL __m128 totals(F f) {
    __m128 a = f(0), b = f(1), c = f(2), d = f(3);
    __m128 ab = _mm_unpacklo_ps(a, b) + _mm_unpackhi_ps(a, b), cd = _mm_unpacklo_ps(c, d) + _mm_unpackhi_ps(c, d);
    return _mm_movelh_ps(ab, cd) + _mm_movehl_ps(cd, ab);
}

// Each kind of sum has a function `finish`, which returns the results of four rows.
struct plain_sum {
    floats lanes;
};

KERNEL __m128 finish(const plain_sum * s) {
    return totals([s](int i) { return fold(s[i].lanes); });
}

template <int N> KERNEL float max_magnitude(const float * x) {
    floats top{};
    for (int i = 0; i < N; i += 8) {
        top = _mm256_max_ps(top, _mm256_andnot_ps(_mm256_set1_ps(-0.0f), _mm256_loadu_ps(x + i)));
    }
    top = _mm256_max_ps(top, _mm256_permute2f128_ps(top, top, 1));
    top = _mm256_max_ps(top, _mm256_permute_ps(top, 0x4e));
    return _mm256_max_ps(top, _mm256_permute_ps(top, 0xb1))[0];
}

// to_bytes rounds f(x) of 32 values to signed bytes.
template <typename F> KERNEL ints to_bytes(const float * x, F f) {
    auto part = [&](int i) { return _mm256_cvtps_epi32(f(_mm256_loadu_ps(x + 8 * i))); };
    ints packed = _mm256_packs_epi16(_mm256_packs_epi32(part(0), part(1)), _mm256_packs_epi32(part(2), part(3)));
    return _mm256_permutevar8x32_epi32(packed, _mm256_setr_epi32(0, 4, 1, 5, 2, 6, 3, 7));
}

// input32 is 32 activations, rounded as Q8_0.
struct input32 {
    ints q;
    floats scale;

    KERNEL explicit input32(const float * x) {
        float top = max_magnitude<32>(x), gain = top != 0 ? 127 / top : 0;
        q = to_bytes(x, [gain](floats v) { return v * gain; });
        scale = _mm256_cvtph_ps(_mm256_cvtps_ph(_mm256_set1_ps(top / 127), _MM_FROUND_TO_NEAREST_INT));
    }
};

struct q8_0 {
    static constexpr int values = 32, bytes = 34, rows = 2;
    using input = input32;
    using sum = plain_sum;

    ints q, magnitude;
    floats scale;

    KERNEL void unpack(const uint8_t * p) {
        scale = load_half(p);
        q = load32(p + 2);
        magnitude = _mm256_abs_epi8(q);
    }
    KERNEL void add(sum & s, const input & x) const {
        s.lanes = _mm256_fmadd_ps(scale * held(x.scale), _mm256_cvtepi32_ps(dot4(magnitude, _mm256_sign_epi8(x.q, q))), s.lanes);
    }
};

// offset32 is 32 weights, each scale * (q - Zero).
template <int Zero> struct offset32 {
    static constexpr int values = 32, rows = 4;
    using sum = plain_sum;

    struct input : input32 {
        floats offset; // what Zero contributes to each lane
        KERNEL explicit input(const float * x) : input32(x), offset(_mm256_cvtepi32_ps(dot4(_mm256_set1_epi8(Zero), this->q)) * this->scale) {}
    };

    ints q;
    floats scale;

    KERNEL void add(sum & s, const input & x) const {
        // Exact: an integer of at most 13 bits times a half-precision scale of 11.
        floats scaled = _mm256_fmsub_ps(_mm256_cvtepi32_ps(dot4(q, held(x.q))), held(x.scale), held(x.offset));
        s.lanes = _mm256_fmadd_ps(scale, scaled, s.lanes);
    }
};

struct q4_0 : offset32<8> {
    static constexpr int bytes = 18;

    KERNEL void unpack(const uint8_t * p) {
        scale = load_half(p);
        q = nibbles(p + 2);
    }
};

struct q5_0 : offset32<16> {
    static constexpr int bytes = 22;

    KERNEL void unpack(const uint8_t * p) {
        constexpr int64_t each = 0x0101010101010101;
        ints spread = _mm256_shuffle_epi8(_mm256_set1_epi32(load<int32_t>(p + 2)), _mm256_setr_epi64x(0, each, 2 * each, 3 * each));
        ints bit = _mm256_set1_epi64x(int64_t(0x8040201008040201));
        scale = load_half(p);
        q = nibbles(p + 6) | masked(_mm256_cmpeq_epi8(spread & bit, bit), 16);
    }
};

// mxfp4 is two blocks, because ggml sums even and odd blocks separately.
struct mxfp4 {
    static constexpr int values = 64, bytes = 34, rows = 2, zero = 12;

    struct input {
        offset32<zero>::input even, odd;
        KERNEL explicit input(const float * x) : even(x), odd(x + 32) {}
    };
    struct sum {
        plain_sum even, odd;
    };

    offset32<zero> block[2];

    KERNEL void unpack(const uint8_t * p) {
        // Twice the E2M1 values, plus zero; the scale is 2^(e - 128) to match.
        ints table = _mm256_broadcastsi128_si256(_mm_setr_epi8(12, 13, 14, 15, 16, 18, 20, 24, 12, 11, 10, 9, 8, 6, 4, 0));
        for (int i = 0; i < 2; i++, p += bytes / 2) {
            block[i].scale = _mm256_set1_ps(scales.of[*p]);
            block[i].q = _mm256_shuffle_epi8(table, nibbles(p + 1));
        }
    }
    KERNEL void add(sum & s, const input & x) const {
        block[0].add(s.even, x.even);
        block[1].add(s.odd, x.odd);
    }

    struct powers {
        float of[256];
    };
    static constexpr powers scales = [] {
        powers p{{0x1p-128f}};
        for (int e = 1; e < 256; e++) {
            p.of[e] = 2 * p.of[e - 1];
        }
        return p;
    }();
};

KERNEL __m128 finish(const mxfp4::sum * s) {
    return totals([s](int i) { return fold(s[i].even.lanes + s[i].odd.lanes); });
}

// pair interleaves two runs of 32 values of a K-quant: in each 32-bit lane, the low half
// belongs to the first run and the high half to the second. One multiplication then applies
// the scales of both runs.
struct pair {
    ints a, b;

    static KERNEL pair of(ints first, ints second) {
        ints swap = _mm256_broadcastsi128_si256(_mm_setr_epi8(2, 3, 0, 1, 6, 7, 4, 5, 10, 11, 8, 9, 14, 15, 12, 13));
        return {_mm256_blend_epi16(first, second, 0xaa), _mm256_shuffle_epi8(_mm256_blend_epi16(second, first, 0xaa), swap)};
    }
    // Four products of 6 by 8 bits fit into 16 bits.
    KERNEL ints dot(const pair & x) const { return _mm256_add_epi16(_mm256_maddubs_epi16(a, x.a), _mm256_maddubs_epi16(b, x.b)); }
};

// quantise256 rounds 256 activations as Q8_K and returns their scale.
KERNEL float quantise256(const float * x, pair * q) {
    float top = max_magnitude<256>(x), gain = top != 0 ? 127 / top : 0;
    auto round = [gain](floats v) {
        floats shift = _mm256_set1_ps(0x1.8p23f);
        return _mm256_fmadd_ps(v, _mm256_set1_ps(gain), shift) - shift;
    };
    for (int i = 0; i < 4; i++) {
        q[i] = pair::of(to_bytes(x + 64 * i, round), to_bytes(x + 64 * i + 32, round));
    }
    return top != 0 ? 1 / gain : 0;
}

struct min_input {
    pair q[4];
    __m128i run_sums; // 8 x 16 bits
    float scale;

    KERNEL explicit min_input(const float * x) {
        scale = quantise256(x, q);
        pair ones{_mm256_set1_epi8(1), _mm256_set1_epi8(1)};
        auto merge = [](ints a, ints b) { return _mm256_add_epi16(_mm256_unpacklo_epi32(a, b), _mm256_unpackhi_epi32(a, b)); };
        ints all = merge(merge(ones.dot(q[0]), ones.dot(q[2])), merge(ones.dot(q[1]), ones.dot(q[3])));
        run_sums = _mm_add_epi16(_mm256_castsi256_si128(all), _mm256_extracti128_si256(all, 1));
    }
};

struct min_sum {
    floats lanes;
    __m128 mins;
};

KERNEL __m128 finish(const min_sum * s) {
    return totals([s](int i) { return fold(s[i].lanes); }) + totals([s](int i) { return s[i].mins; });
}

// min_k is Q4_K or Q5_K: eight runs of 32 weights, each with a 6-bit scale and minimum.
template <int Bits> struct min_k {
    static constexpr int values = 256, bytes = 16 + 32 * Bits, rows = 1;
    using input = min_input;
    using sum = min_sum;

    pair q[4];
    ints run_scales[4];
    __m128i run_mins;
    floats scale;
    __m128 min_scale;

    KERNEL void unpack(const uint8_t * p) {
        scale = held(load_half(p));
        min_scale = _mm256_castps256_ps128(load_half(p + 2));
        // Words 1 and 2 hold scales and minimums 0-3, and the top bits of 4-7; word 3 the rest.
        ints head = load16_twice(p);
        ints low = _mm256_srlv_epi32(_mm256_shuffle_epi32(head, _MM_SHUFFLE(3, 2, 3, 1)), _mm256_setr_epi32(0, 0, 0, 4, 0, 0, 0, 4));
        ints top = _mm256_srli_epi32(_mm256_shuffle_epi32(head, _MM_SHUFFLE(2, 2, 1, 1)), 2);
        ints both = (low & _mm256_set1_epi64x(0x0f0f0f0f3f3f3f3f)) | (top & _mm256_set1_epi64x(0x3030303000000000));
        run_mins = _mm_unpackhi_epi8(_mm256_castsi256_si128(both), __m128i{});
#pragma GCC unroll 4
        for (int i = 0; i < 4; i++) {
            run_scales[i] = _mm256_shuffle_epi8(both, _mm256_set1_epi32(int(0x80018000u + 0x00020002u * unsigned(i))));
            ints packed = load32(p + bytes - 128 + 32 * i);
            ints first = masked(packed, 15), second = masked(_mm256_srli_epi16(packed, 4), 15);
            if constexpr (Bits == 5) {
                first |= fifth_bit(load32(p + 16), 2 * i);
                second |= fifth_bit(load32(p + 16), 2 * i + 1);
            }
            q[i] = pair::of(first, second);
        }
    }
    static KERNEL ints fifth_bit(ints bits, int run) { return masked(run < 4 ? _mm256_slli_epi16(bits, 4 - run) : _mm256_srli_epi16(bits, run - 4), 16); }

    KERNEL void add(sum & s, const input & x) const {
        ints dot{};
#pragma GCC unroll 4
        for (int i = 0; i < 4; i++) {
            dot = _mm256_add_epi32(dot, _mm256_madd_epi16(q[i].dot(x.q[i]), run_scales[i]));
        }
        floats x_scale = held(_mm256_set1_ps(x.scale));
        s.lanes = _mm256_fmadd_ps(scale * x_scale, _mm256_cvtepi32_ps(dot), s.lanes);
        __m128i mins = _mm_madd_epi16(run_mins, x.run_sums);
        __m128 factor = min_scale * _mm256_castps256_ps128(x_scale);
        if constexpr (Bits == 4) {
            s.mins = _mm_fnmadd_ps(factor, _mm_cvtepi32_ps(mins), s.mins);
        } else { // ggml sums the minimums of Q5_K in a single lane
            mins = _mm_add_epi32(mins, _mm_shuffle_epi32(mins, 0x4e));
            mins = _mm_add_epi32(mins, _mm_shuffle_epi32(mins, 0xb1));
            s.mins = _mm_fnmadd_ps(factor, _mm_cvtepi32_ps(mins & _mm_cvtsi32_si128(-1)), s.mins);
        }
    }
};

// q6_k is sixteen runs of 16 weights, each scale * run scale * (q - 32).
struct q6_k {
    static constexpr int values = 256, bytes = 210, rows = 1;
    using sum = plain_sum;

    struct input {
        pair q[4];
        ints offset[4];
        floats scale;

        KERNEL explicit input(const float * x) {
            scale = _mm256_set1_ps(quantise256(x, q));
            for (int i = 0; i < 4; i++) {
                offset[i] = pair{_mm256_set1_epi8(32), _mm256_set1_epi8(32)}.dot(q[i]);
            }
        }
    };

    pair q[4];
    ints run_scales[4];
    floats scale;

    KERNEL void unpack(const uint8_t * p) {
        scale = load_half(p + 208);
        // Even runs in the low half of the vector, odd runs in the high half.
        ints scales = _mm256_srai_epi16(_mm256_sllv_epi64(load16_twice(p + 192), _mm256_setr_epi64x(8, 8, 0, 0)), 8);
        run_scales[0] = _mm256_shuffle_epi32(scales, 0x00);
        run_scales[1] = _mm256_shuffle_epi32(scales, 0x55);
        run_scales[2] = _mm256_shuffle_epi32(scales, 0xaa);
        run_scales[3] = _mm256_shuffle_epi32(scales, 0xff);
#pragma GCC unroll 2
        for (int i = 0; i < 2; i++) {
            ints bits = load32(p + 128 + 32 * i);
            pair low = pair::of(load32(p + 64 * i), load32(p + 64 * i + 32)), high = pair::of(bits, _mm256_srli_epi16(bits, 2));
            q[2 * i] = {join(low.a, _mm256_slli_epi16(high.a, 4)), join(low.b, _mm256_slli_epi16(high.b, 4))};
            q[2 * i + 1] = {join(_mm256_srli_epi16(low.a, 4), high.a), join(_mm256_srli_epi16(low.b, 4), high.b)};
        }
    }
    static KERNEL ints join(ints low, ints high) { return masked(low, 0x0f) | masked(high, 0x30); }

    KERNEL void add(sum & s, const input & x) const {
        ints dot{};
#pragma GCC unroll 4
        for (int i = 0; i < 4; i++) {
            dot = _mm256_add_epi32(dot, _mm256_madd_epi16(_mm256_sub_epi16(q[i].dot(x.q[i]), x.offset[i]), run_scales[i]));
        }
        s.lanes = _mm256_fmadd_ps(scale * x.scale, _mm256_cvtepi32_ps(dot), s.lanes);
    }
};

} // namespace matmul

#endif
