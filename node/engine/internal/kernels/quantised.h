// The kernels for quantised weights.
//
// Activations are rounded as by ggml: to Q8_0 for blocks of 32 weights, else to Q8_K. The sum
// over a run is an exact integer, and runs are added in their order with named instructions.
// So all variants give the same bits.

#include "formats.h"

constexpr int tile_parts = 8, tile_width = 32 * tile_parts;

// byte_tile is 256 weights of a panel's rows.
struct byte_tile {
    words bytes[tile_width / 4][panel_vectors];
    floats scale[panel_vectors][2 * tile_parts], min[panel_vectors][2 * tile_parts];
};

// byte_input is 256 activations, rounded to bytes.
template <typename A> struct alignas(32) byte_input {
    int32_t bytes[tile_width / 4];
    union {
        int32_t offset; // what the format's zero adds to the sum, negated; two of 16 bits if A::centred
        float sum;      // with minimums: of the bytes, negated
    } run[tile_width / A::run];
    float scale[tile_parts]; // all equal if a block has 256 weights
};

// fold combines the lanes of x[i] into lane i, for eight vectors. low and high get the results
// for each half of the lanes.
template <typename Combine> KERNEL __m256 fold(const __m256 * x, Combine f, __m256 & low, __m256 & high) {
    auto two = [&](int i) { return f(_mm256_unpacklo_ps(x[i], x[i + 1]), _mm256_unpackhi_ps(x[i], x[i + 1])); };
    auto four = [&](int i) { return f(_mm256_shuffle_ps(two(i), two(i + 2), 0x44), _mm256_shuffle_ps(two(i), two(i + 2), 0xee)); };
    low = _mm256_permute2f128_ps(four(0), four(4), 0x20);
    high = _mm256_permute2f128_ps(four(0), four(4), 0x31);
    return f(low, high);
}

// pair_offsets writes two offsets for each run: for the first and the second two bytes of its words.
template <int Run> KERNEL void pair_offsets(const __m256i * bytes, int parts, int zero, int32_t * offsets) {
    for (int p = 0; p < parts; p++) {
        __m256i x = _mm256_sub_epi16(__m256i{}, _mm256_maddubs_epi16(_mm256_set1_epi8(char(zero)), bytes[p]));
        x = _mm256_add_epi16(x, _mm256_shuffle_epi32(x, 0x4e));
        x = _mm256_add_epi16(x, _mm256_shuffle_epi32(x, 0xb1));
        __m128i low = _mm256_castsi256_si128(x), high = _mm256_extracti128_si256(x, 1);
        if (Run == 16) {
            *offsets++ = _mm_cvtsi128_si32(low);
        }
        *offsets++ = _mm_cvtsi128_si32(Run == 16 ? high : _mm_add_epi16(low, high));
    }
}

// round_inputs fills a byte_input. A negative zero asks for sums instead of offsets.
template <int Block, int Run, bool Centred> void round_inputs(const float * x, int parts, int zero, __m256i * bytes, __m256 * runs, float * scales) {
    __m256 each[tile_parts] = {}, low, high;
    auto larger = [](__m256 a, __m256 b) { return _mm256_max_ps(a, b); };
    for (int p = 0; p < parts; p++) {
        auto magnitude = [&](int i) { return _mm256_andnot_ps(_mm256_set1_ps(-0.0f), _mm256_loadu_ps(x + 32 * p + 8 * i)); };
        each[p] = larger(larger(magnitude(0), magnitude(1)), larger(magnitude(2), magnitude(3)));
    }
    __m256 top = fold(each, larger, low, high);
    if (Block > 32) {
        top = larger(top, _mm256_permute2f128_ps(top, top, 1));
        top = larger(top, _mm256_permute_ps(top, 0x4e));
        top = larger(top, _mm256_permute_ps(top, 0xb1));
    }
    __m256 gain = top != 0 ? 127 / top : top;
    _mm256_storeu_ps(scales, Block > 32 ? top / 127 : _mm256_cvtph_ps(_mm256_cvtps_ph(top / 127, _MM_FROUND_TO_NEAREST_INT)));
    for (int p = 0; p < parts; p++) {
        auto round = [&](int i) { return _mm256_cvtps_epi32(_mm256_loadu_ps(x + 32 * p + 8 * i) * gain[p]); };
        __m256i packed = _mm256_packs_epi16(_mm256_packs_epi32(round(0), round(1)), _mm256_packs_epi32(round(2), round(3)));
        bytes[p] = _mm256_permutevar8x32_epi32(packed, _mm256_setr_epi32(0, 4, 1, 5, 2, 6, 3, 7));
        each[p] = _mm256_cvtepi32_ps(_mm256_madd_epi16(_mm256_maddubs_epi16(_mm256_set1_epi8(1), bytes[p]), _mm256_set1_epi16(-1)));
    }
    if constexpr (Centred) {
        return pair_offsets<Run>(bytes, parts, zero, reinterpret_cast<int32_t *>(runs));
    }
    runs[0] = fold(each, [](__m256 a, __m256 b) { return a + b; }, low, high);
    if (Run == 16) {
        __m256 a = _mm256_unpacklo_ps(low, high), b = _mm256_unpackhi_ps(low, high);
        runs[0] = _mm256_permute2f128_ps(a, b, 0x20);
        runs[1] = _mm256_permute2f128_ps(a, b, 0x31);
    }
    for (int i = 0; i < 32 / Run && zero >= 0; i++) {
        runs[i] = _mm256_castsi256_ps(_mm256_cvtps_epi32(runs[i] * float(zero)));
    }
}

// arithmetic is what multiplication needs to know of a format. Formats that agree share code.
template <int Block, int Run, bool Min, int Top> struct arithmetic {
    static constexpr int block = Block, run = Run, top = Top;
    static constexpr bool has_min = Min;
    // Less its zero, a weight is at most Top / 2. Then half the products of a run fit into 16 bits
    // once their offset is added, although the sum may wrap around on the way.
    static constexpr bool centred = !VNNI && !Min && Top * Run <= 1024;
};

// Without VNNI, pairs of products are summed in 16 bits for as long as they fit.
constexpr int largest_alike(int top) { return VNNI ? any_byte : top <= 16 ? 16 : top <= 32 ? 32 : top <= 64 ? 64 : top <= 128 ? 128 : any_byte; }

template <typename F> using arithmetic_of = arithmetic<F::block, F::run, F::has_min, largest_alike(F::top)>;

// times_sign negates the bytes of x where those of w are negative. Where w is 0, the result is unspecified.
KERNEL native times_sign(native x, native w) {
#if LANES == 16
    return _mm512_mask_sub_epi8(x, _mm512_movepi8_mask(w), native{}, x);
#else
    return _mm256_sign_epi8(x, w);
#endif
}

// run_sum is the product of one run of weights with one column. Both paths use it, so they agree.
template <typename A> struct run_sum {
    ints sum;
    native pairs;

    KERNEL void start(const byte_input<A> & x, int r) {
        ints offset = ints{} + (A::has_min || (!VNNI && A::top == any_byte) ? 0 : x.run[r].offset);
        sum = A::centred ? ints{} : offset;
        pairs = native(offset);
    }

    // add takes word i of the run.
    KERNEL void add([[maybe_unused]] int i, native w, native bytes) {
#if VNNI
        sum = held(ints(DOT4(native(sum), w, bytes)));
#else
        constexpr int narrow = A::centred ? A::run / 4 : A::top == any_byte ? 1 : std::min(A::run / 4, 128 / A::top);
        native p = A::top == any_byte ? MM(maddubs_epi16)(MM(abs_epi8)(w), times_sign(bytes, w)) : MM(maddubs_epi16)(w, bytes);
        pairs = held(i % narrow == 0 && !A::centred ? p : MM(add_epi16)(pairs, p));
        if (i % narrow == narrow - 1) {
            sum = held(sum + ints(MM(madd_epi16)(pairs, MM(set1_epi16)(1))));
        }
#endif
    }

    KERNEL floats added_to(floats before, const floats & scale, const floats & min, const byte_input<A> & x, int r) const {
        floats after = multiply_add(to_floats(sum), A::block == 32 ? scale * x.scale[r] : scale, before);
        return A::has_min ? multiply_add(min, all(x.run[r].sum), after) : after;
    }
};

// The runs of a tile are added to open_tile, and close_tile makes the new total of the result.
template <typename A> KERNEL floats open_tile(floats total) { return A::block == 32 ? total : floats{}; }
template <typename A> KERNEL floats close_tile(floats sum, floats total, const byte_input<A> & x) { return A::block == 32 ? sum : multiply_add(sum, all(x.scale[0]), total); }

// add_tile adds the product of a tile with C columns to totals.
template <typename A, int C> __attribute__((noinline)) void add_tile(const byte_tile & t, const byte_input<A> * x, int parts, panel_sums * totals, prefetcher & shared) {
    prefetcher ahead = shared;
    floats sum[C][panel_vectors];
    EACH_SUM sum[c][v] = open_tile<A>(totals[c][v]);
#pragma GCC unroll 1
    for (int r = 0; r < parts * (32 / A::run); r++) {
        ahead.some();
        run_sum<A> products[C][panel_vectors];
        EACH_SUM products[c][v].start(x[c], r);
#pragma GCC unroll 8
        for (int i = 0; i < A::run / 4; i++) {
            int at = r * (A::run / 4) + i;
            native w[panel_vectors] = {held(native(t.bytes[at][0])), held(native(t.bytes[at][1]))};
            EACH_SUM products[c][v].add(i, w[v], MM(set1_epi32)(x[c].bytes[at]));
        }
        EACH_SUM sum[c][v] = products[c][v].added_to(sum[c][v], t.scale[v][r], t.min[v][r], x[c], r);
    }
    EACH_SUM totals[c][v] = close_tile(sum[c][v], totals[c][v], x[c]);
    shared = ahead;
}

template <typename F> struct quantised {
    using A = arithmetic_of<F>;
    using tile = byte_tile;
    using input = byte_input<A>;

    static constexpr int type = F::type, block = F::block, step = tile_width, direct_steps = 1, columns = lanes == 16 ? 6 : 3;
    static constexpr int sections = F::block / F::section;                  // of a block
    static constexpr int runs = F::section / F::run, chunks = F::section / 16; // of a section
    static constexpr int section_bytes = F::bytes * lanes / sections;       // of all rows of a vector

    static constexpr size_t bytes(int n) { return size_t(n / F::block * F::bytes); }

    static KERNEL void convert(const float * x, int n, input & to) {
        round_inputs<F::block, F::run, A::centred>(x, n / 32, F::has_min ? -1 : F::zero, reinterpret_cast<__m256i *>(to.bytes), reinterpret_cast<__m256 *>(to.run), to.scale);
    }

    template <int C> static KERNEL void add(const tile & t, int n, const input * x, panel_sums * totals, prefetcher & ahead) { add_tile<A, C>(t, x, n / 32, totals, ahead); }

    // A tile is one block of several sections, or several blocks of one.
    static KERNEL source block_of(const host & h, const uint8_t * p, size_t stride, int s) { return {sections > 1 ? p : p + s * F::bytes, stride, h}; }

    static KERNEL void unpack(const host & h, const uint8_t * p, size_t stride, int n, tile & t, int v, prefetcher & shared) {
        prefetcher ahead = shared;
        if (sections > 1) {
            F::factors({p, stride, h}, t.scale[v], t.min[v]);
        }
#pragma GCC unroll 1
        for (int s = 0; s < n / F::section; s++) {
            source in = block_of(h, p, stride, s);
            if (sections == 1) {
                F::factors(in, t.scale[v] + s, t.min[v] + s);
            }
            F weights(in, s);
#pragma GCC unroll 8
            for (int q = 0; q < chunks; q++) {
                ahead.lines(std::max(1, section_bytes / chunks * 3 / 4 / int(cache_line)));
                chunk w = weights[q];
#pragma GCC unroll 4
                for (int i = 0; i < 4; i++) {
                    t.bytes[4 * (s * chunks + q) + i][v] = w[i];
                }
            }
        }
        shared = ahead;
    }

    template <int C> static KERNEL void add_directly(const host & h, const uint8_t * p, size_t stride, int n, const input * x, floats (&totals)[C], const uint8_t * ahead) {
        floats sum[C], scale[F::block / F::run], min[F::block / F::run];
        if (sections > 1) {
            F::factors({p, stride, h}, scale, min);
        }
        EACH_COLUMN sum[c] = open_tile<A>(totals[c]);
#pragma GCC unroll 1
        for (int s = 0; s < n / F::section; s++, ahead += section_bytes) {
            source in = block_of(h, p, stride, s);
            if (sections == 1) {
                F::factors(in, scale, min);
            }
            F weights(in, s);
            run_sum<A> products[C];
#pragma GCC unroll 8
            for (int q = 0; q < chunks; q++) {
                constexpr int run_chunks = F::run / 16;
                int r = s * runs + q / run_chunks, factor = sections > 1 ? r : 0;
                chunk w = weights[q];
                prefetch_bytes(ahead, q * section_bytes / chunks, (q + 1) * section_bytes / chunks, w.word[0]);
                if (q % run_chunks == 0) {
                    EACH_COLUMN products[c].start(x[c], r);
                }
#pragma GCC unroll 4
                for (int i = 0; i < 4; i++) {
                    EACH_COLUMN products[c].add(q % run_chunks * 4 + i, native(w[i]), MM(set1_epi32)((x[c].bytes + 4 * chunks * s)[4 * q + i]));
                }
                if (q % run_chunks == run_chunks - 1) {
                    EACH_COLUMN sum[c] = held(products[c].added_to(sum[c], scale[factor], min[factor], x[c], r));
                }
            }
        }
        EACH_COLUMN totals[c] = close_tile(sum[c], totals[c], x[c]);
    }
};
