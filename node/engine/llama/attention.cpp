// Attention on the CPU, in place of ggml's own kernel, which goes through all of K and V
// anew for each row of Q, and adds up V in 16 bits. Here up to tile_rows rows of Q, of the
// heads that share one of K and V, go through them together.
//
// Every row gets the same bits whatever it is computed with: a sum runs over the positions
// in their order, in pieces that begin at multiples of `piece`, and the pieces are added in
// their order. So a prompt is the same in any chunks, and a kept prefix is exact.
//
// The formula with a running maximum is that of https://arxiv.org/abs/1805.02867.

#include "attention.h"

#include <algorithm>
#include <cstring>

#if defined(__FMA__)
#include <immintrin.h>
#elif defined(__aarch64__)
#include <arm_neon.h>
#endif

#include "attention_abi.h"
#include "logits.h"

namespace {

constexpr int width = 8;       // rows in a vector
constexpr int set_vectors = 3; // of rows, whose sums fit into the registers together
constexpr int tile_sets = 4;
constexpr int tile_rows = tile_sets * set_vectors * width;
constexpr int block = 32;  // positions that are computed together
constexpr int piece = 256; // positions that are summed up on their own

// split_max is how much memory the sums of all pieces may take.
constexpr size_t split_max = 16 << 20;

// No score is as low, and it can be subtracted from itself.
constexpr float nothing = -1e30f;

typedef float vec __attribute__((vector_size(width * sizeof(float))));
typedef uint32_t bits __attribute__((vector_size(width * sizeof(uint32_t))));

inline vec all(float x) { return vec{x, x, x, x, x, x, x, x}; }

// add_product is sum + a * b. Whether a compiler rounds the product first depends on what is
// around it, and all rows must have the same bits; so the instruction is named.
inline void add_product(vec & sum, vec a, vec b) {
#if defined(__FMA__)
    sum = reinterpret_cast<vec>(_mm256_fmadd_ps(reinterpret_cast<__m256>(a), reinterpret_cast<__m256>(b), reinterpret_cast<__m256>(sum)));
#elif defined(__aarch64__)
    float32x4_t x[2], y[2], z[2];
    std::memcpy(x, &a, sizeof x);
    std::memcpy(y, &b, sizeof y);
    std::memcpy(z, &sum, sizeof z);
    z[0] = vfmaq_f32(z[0], x[0], y[0]);
    z[1] = vfmaq_f32(z[1], x[1], y[1]);
    std::memcpy(&sum, z, sizeof z);
#else
    sum += a * b;
#endif
}

// exp_of is e^x for x <= 0, with 0 for what is below exponent_min.
inline vec exp_of(vec x) {
    constexpr float round = 12582912.0f; // 1.5 * 2^23: then the last bits are the whole number
    vec least = all(exponent_min);
    vec low = x > least ? x : least;
    vec shifted = low * 1.44269504f + round;
    bits scale = (reinterpret_cast<bits>(shifted) + 127) << 23;
    vec y = exp_reduced(low, shifted - round) * reinterpret_cast<vec>(scale);
    return x > least ? y : vec{};
}

// Of a tile with few rows, the lanes of a vector are positions (for K) or elements (for V)
// instead of rows: the same sums, with fewer instructions.
constexpr int few = 4;

#if defined(__clang__) || __GNUC__ >= 12
#define MIX(a, b, ...) __builtin_shufflevector(a, b, __VA_ARGS__)
#else
#define MIX(a, b, ...) __builtin_shuffle(a, b, bits{__VA_ARGS__})
#endif

// sums are those of a tile over some positions. Per set of rows, o holds the elements of V
// one after the other, each a vector for each vector of rows.
struct sums {
    vec * o;
    vec * most; // highest score
    vec * sum;  // of e^(score - most)
};

struct job {
    const ggml_tensor * q, * k, * v, * mask;
    char * out;
    size_t out_row; // bytes
    float scale;
    int64_t dk, dv, positions, rows; // rows: of one head of K
    int64_t group;                   // heads of Q that share one of K
    int64_t heads, streams;          // of K
    int64_t tiles, pieces;           // tiles: of one head of K

    explicit job(const ggml_tensor * op)
        : q(op->src[0]), k(op->src[1]), v(op->src[2]), mask(op->src[3]), out(static_cast<char *>(op->data)), out_row(op->nb[1]) {
        std::memcpy(&scale, op->op_params, sizeof scale);
        dk = q->ne[0];
        dv = v->ne[0];
        positions = k->ne[1];
        heads = k->ne[2];
        streams = q->ne[3];
        group = q->ne[2] / heads;
        rows = q->ne[1] * group;
        tiles = (rows + tile_rows - 1) / tile_rows;
        pieces = std::max<int64_t>(1, (positions + piece - 1) / piece);
    }

    int64_t all_tiles() const { return tiles * heads * streams; }
    size_t vectors() const { return size_t(std::min<int64_t>((rows + width - 1) / width, tile_sets * set_vectors)); }
    size_t sums_size() const { return vectors() * size_t(dv + 2); }
    size_t thread_size() const {
        return vectors() * size_t(dk) + size_t(block) * set_vectors + 2 * sums_size() + size_t(block / width) * size_t(2 * dk + dv) +
               size_t(few) * size_t(dv) / width;
    }

    // With few tiles the pieces are shared among the threads, too: one token of one
    // sequence is a tile for each head of K only.
    size_t split_size(int threads) const {
        size_t size = size_t(all_tiles() * pieces) * sums_size();
        return pieces > 1 && threads > 1 && all_tiles() < 4 * threads && size * sizeof(vec) <= split_max ? size : 0;
    }
    size_t size(int threads) const { return (size_t(threads) * thread_size() + split_size(threads) + 1) * sizeof(vec); }
};

// tile is some rows of a head of K in a stream.
struct tile {
    int64_t stream, head, row;
    int rows, vectors;

    tile(const job & j, int64_t n) {
        row = n % j.tiles * tile_rows;
        head = n / j.tiles % j.heads;
        stream = n / j.tiles / j.heads;
        rows = int(std::min<int64_t>(j.rows - row, tile_rows));
        vectors = (rows + width - 1) / width;
    }
};

sums sums_at(const job & j, vec * at) { return {at, at + j.vectors() * size_t(j.dv), at + j.vectors() * size_t(j.dv + 1)}; }

// scratch is the memory of one thread.
struct scratch {
    vec * q;
    vec * s;
    sums part, whole;
    float * k;
    float * v;
    vec * turned;   // K, the positions of an element together
    vec * few_sums; // a row after the other

    scratch(const job & j, vec * at) {
        q = at;
        s = q + j.vectors() * size_t(j.dk);
        vec * rest = s + block * set_vectors;
        part = sums_at(j, rest);
        whole = sums_at(j, rest + j.sums_size());
        k = reinterpret_cast<float *>(rest + 2 * j.sums_size());
        v = k + block * j.dk;
        turned = reinterpret_cast<vec *>(v + block * j.dv);
        few_sums = turned + block / width * j.dk;
    }
};

void clear(const job & j, const tile & t, sums & s) {
    std::fill(s.o, s.o + size_t(t.vectors) * size_t(j.dv), vec{});
    std::fill(s.most, s.most + t.vectors, all(nothing));
    std::fill(s.sum, s.sum + t.vectors, vec{});
}

// load_rows turns the rows of Q of a tile, times the scale, into vectors.
void load_rows(const job & j, const tile & t, vec * q) {
    for (int first = 0; first < t.vectors; first += set_vectors) {
        int n = std::min(set_vectors, t.vectors - first);
        float * to = reinterpret_cast<float *>(q + size_t(first) * size_t(j.dk));
        for (int i = 0; i < n * width; i++) {
            int64_t row = t.row + first * width + i;
            const char * from = static_cast<const char *>(j.q->data) + size_t(row / j.group) * j.q->nb[1] +
                                size_t(t.head * j.group + row % j.group) * j.q->nb[2] + size_t(t.stream) * j.q->nb[3];
            for (int64_t d = 0; d < j.dk; d++) {
                to[d * n * width + i] = first * width + i < t.rows ? reinterpret_cast<const float *>(from)[d] * j.scale : 0;
            }
        }
    }
}

// load_block makes floats of rows of K or V; missing ones are 0.
void load_block(const ggml_tensor * x, const tile & t, int64_t at, uint32_t wanted, float * to) {
    int64_t n = x->ne[0];
    const char * from = static_cast<const char *>(x->data) + size_t(at) * x->nb[1] + size_t(t.head) * x->nb[2] + size_t(t.stream) * x->nb[3];
    const ggml_type_traits * traits = ggml_get_type_traits(x->type);
    size_t next = block * x->nb[1], row = size_t(n) / size_t(traits->blck_size) * traits->type_size;
    for (int i = 0; i < block; i++, from += x->nb[1], to += n) {
        for (size_t line = 0; line < row; line += 64) {
            __builtin_prefetch(from + next + line);
        }
        if (!(wanted >> i & 1)) {
            std::fill(to, to + n, 0.0f);
        } else if (x->type == GGML_TYPE_F16) {
            ggml_cpu_fp16_to_fp32(reinterpret_cast<const uint16_t *>(from), to, n);
        } else if (x->type == GGML_TYPE_F32) {
            std::memcpy(to, from, size_t(n) * sizeof(float));
        } else {
            traits->to_float(from, to, n);
        }
    }
}

const uint16_t * mask_row(const job & j, const tile & t, int64_t token, int64_t at) {
    return reinterpret_cast<const uint16_t *>(static_cast<const char *>(j.mask->data) + size_t(token) * j.mask->nb[1] +
                                              size_t(t.stream % j.mask->ne[3]) * j.mask->nb[3]) + at;
}

constexpr uint16_t hidden = 0xfc00; // -inf

// seen tells which positions of a block any row of a tile attends to; plain: each row
// attends to all of them, and nothing is added to the scores.
uint32_t seen(const job & j, const tile & t, int64_t at, bool & plain) {
    int n = int(std::min<int64_t>(block, j.positions - at));
    uint32_t whole = n == block ? ~0u : (1u << n) - 1;
    plain = n == block;
    if (!j.mask) {
        return whole;
    }
    uint32_t any = 0;
    for (int64_t token = t.row / j.group; token <= (t.row + t.rows - 1) / j.group; token++) {
        const uint16_t * m = mask_row(j, t, token, at);
        uint16_t most = 0;
        for (int i = 0; i < n; i++) {
            most |= m[i];
        }
        if (most == 0) {
            any = whole;
            continue;
        }
        plain = false;
        for (int i = 0; i < n; i++) {
            any |= uint32_t(m[i] != hidden) << i;
        }
    }
    return any;
}

// hide adds the mask to the scores of a set of rows.
void hide(const job & j, const tile & t, int first, int vectors, int64_t at, vec * s) {
    float * x = reinterpret_cast<float *>(s);
    int n = int(std::min<int64_t>(block, j.positions - at));
    int stride = vectors * width;
    float m[block];
    int64_t last = -1;
    for (int i = 0; i < stride; i++) {
        int64_t token = std::min<int64_t>(t.row + first * width + i, t.row + t.rows - 1) / j.group;
        if (token != last) {
            std::fill(m, m + block, minus_infinity);
            if (j.mask) {
                ggml_cpu_fp16_to_fp32(mask_row(j, t, token, at), m, n);
            } else {
                std::fill(m, m + n, 0.0f);
            }
            last = token;
        }
        for (int p = 0; p < block; p++) {
            x[p * stride + i] = m[p] == minus_infinity ? minus_infinity : x[p * stride + i] + m[p];
        }
    }
}

// scores sets s[p] = K[p] · Q for all positions of a block.
template <int N> void scores(const float * k, const vec * q, vec * s, int64_t dk) {
    constexpr int step = N == 1 ? 8 : 4;
    for (int p = 0; p < block; p += step, k += step * dk) {
        vec sum[step][N] = {};
        for (int64_t d = 0; d < dk; d++) {
            for (int i = 0; i < step; i++) {
                vec x = all(k[i * dk + d]);
                for (int n = 0; n < N; n++) {
                    add_product(sum[i][n], x, q[d * N + n]);
                }
            }
        }
        for (int i = 0; i < step; i++) {
            for (int n = 0; n < N; n++) {
                s[(p + i) * N + n] = sum[i][n];
            }
        }
    }
}

// weigh makes weights of the scores of one vector of rows. It returns by how much what was
// summed up before counts less now. It is one function for all, so that the compiler has one
// way to compute it.
__attribute__((noinline)) vec weigh(vec * s, int stride, vec & most, vec & sum) {
    vec top = most;
    for (int p = 0; p < block; p++) {
        vec x = s[p * stride];
        top = x > top ? x : top;
    }
    vec fade = exp_of(most - top), total{};
    for (int p = 0; p < block; p++) {
        vec & x = s[p * stride];
        x = exp_of(x - top);
        total += x;
    }
    most = top;
    sum = sum * fade + total;
    return fade;
}

// fade_sums makes what was summed up before count less. It is a function of its own, so that
// no compiler joins its products with those of values.
__attribute__((noinline)) void fade_sums(vec * o, int64_t n, int64_t stride, vec fade) {
    for (int64_t i = 0; i < n; i++) {
        o[i * stride] *= fade;
    }
}

inline bool fades(vec fade) {
    bool any = false;
    for (int i = 0; i < width; i++) {
        any |= fade[i] != 1;
    }
    return any;
}

// values adds the rows of V of a block, by their weights.
template <int N> void values(const float * v, const vec * w, vec * o, int64_t dv) {
    constexpr int step = N == 1 ? 8 : 4;
    for (int64_t d = 0; d < dv; d += step) {
        vec sum[step][N];
        for (int i = 0; i < step; i++) {
            for (int n = 0; n < N; n++) {
                sum[i][n] = o[(d + i) * N + n];
            }
        }
        for (int p = 0; p < block; p++) {
            for (int i = 0; i < step; i++) {
                vec x = all(v[p * dv + d + i]);
                for (int n = 0; n < N; n++) {
                    add_product(sum[i][n], x, w[p * N + n]);
                }
            }
        }
        for (int i = 0; i < step; i++) {
            for (int n = 0; n < N; n++) {
                o[(d + i) * N + n] = sum[i][n];
            }
        }
    }
}

// turn makes columns of eight rows.
inline void turn(const float * from, int64_t stride, vec * to, int64_t step) {
    vec a[width], b[width];
    for (int i = 0; i < width; i++) {
        std::memcpy(&a[i], from + i * stride, sizeof(vec));
    }
    for (int i = 0; i < width; i += 2) {
        b[i] = MIX(a[i], a[i + 1], 0, 8, 1, 9, 4, 12, 5, 13);
        b[i + 1] = MIX(a[i], a[i + 1], 2, 10, 3, 11, 6, 14, 7, 15);
    }
    for (int i = 0; i < width; i += 4) {
        for (int n = 0; n < 2; n++) {
            a[i + 2 * n] = MIX(b[i + n], b[i + n + 2], 0, 1, 8, 9, 4, 5, 12, 13);
            a[i + 2 * n + 1] = MIX(b[i + n], b[i + n + 2], 2, 3, 10, 11, 6, 7, 14, 15);
        }
    }
    for (int i = 0; i < 4; i++) {
        to[i * step] = MIX(a[i], a[i + 4], 0, 1, 2, 3, 8, 9, 10, 11);
        to[(i + 4) * step] = MIX(a[i], a[i + 4], 4, 5, 6, 7, 12, 13, 14, 15);
    }
}

// few_scores is scores for the first R rows of a vector.
template <int R> void few_scores(const vec * k, const vec * q, vec * s, int64_t dk) {
    constexpr int n = block / width;
    vec sum[R][n] = {};
    for (int64_t d = 0; d < dk; d++) {
        for (int r = 0; r < R; r++) {
            vec x = all(q[d][r]);
            for (int i = 0; i < n; i++) {
                add_product(sum[r][i], k[d * n + i], x);
            }
        }
    }
    for (int r = 0; r < R; r++) {
        for (int p = 0; p < block; p++) {
            s[p][r] = sum[r][p / width][p % width];
        }
    }
}

// few_values is values for the first R rows of a vector and N vectors of elements.
template <int R, int N> void few_values(const float * v, const vec * w, vec * o, int64_t dv) {
    vec sum[R][N];
    for (int r = 0; r < R; r++) {
        for (int n = 0; n < N; n++) {
            sum[r][n] = o[r * dv / width + n];
        }
    }
    for (int p = 0; p < block; p++, v += dv) {
        for (int n = 0; n < N; n++) {
            vec x;
            std::memcpy(&x, v + n * width, sizeof x);
            for (int r = 0; r < R; r++) {
                add_product(sum[r][n], x, all(w[p][r]));
            }
        }
    }
    for (int r = 0; r < R; r++) {
        for (int n = 0; n < N; n++) {
            o[r * dv / width + n] = sum[r][n];
        }
    }
}

template <int R> void add_few(const job & j, const tile & t, const scratch & x, sums & to, int64_t at, bool plain) {
    constexpr int n = block / width;
    for (int64_t d = 0; d < j.dk; d += width) {
        for (int i = 0; i < n; i++) {
            turn(x.k + i * width * j.dk + d, j.dk, x.turned + d * n + i, n);
        }
    }
    few_scores<R>(x.turned, x.q, x.s, j.dk);
    if (!plain) {
        hide(j, t, 0, 1, at, x.s);
    }
    vec fade = weigh(x.s, 1, to.most[0], to.sum[0]);
    for (int r = 0; r < R; r++) {
        if (fade[r] != 1) {
            fade_sums(x.few_sums + r * j.dv / width, j.dv / width, 1, all(fade[r]));
        }
    }
    int64_t d = 0;
    for (; d + 4 * width <= j.dv; d += 4 * width) {
        few_values<R, 4>(x.v + d, x.s, x.few_sums + d / width, j.dv);
    }
    for (; d < j.dv; d += width) {
        few_values<R, 1>(x.v + d, x.s, x.few_sums + d / width, j.dv);
    }
}

template <int N> void add_block(const job & j, const tile & t, const scratch & x, sums & to, int first, int64_t at, bool plain) {
    scores<N>(x.k, x.q + size_t(first) * size_t(j.dk), x.s, j.dk);
    if (!plain) {
        hide(j, t, first, N, at, x.s);
    }
    vec * o = to.o + size_t(first) * size_t(j.dv);
    for (int n = 0; n < N; n++) {
        vec fade = weigh(x.s + n, N, to.most[first + n], to.sum[first + n]);
        if (fades(fade)) {
            fade_sums(o + n, j.dv, N, fade);
        }
    }
    values<N>(x.v, x.s, o, j.dv);
}

// add_piece sums up one piece of the positions for a tile.
void add_piece(const job & j, const tile & t, int64_t n, const scratch & x, sums & to) {
    clear(j, t, to);
    int rows = j.dk % width == 0 && t.rows <= few ? t.rows : 0;
    std::fill(x.few_sums, x.few_sums + rows * j.dv / width, vec{});
    for (int64_t at = n * piece; at < std::min((n + 1) * piece, j.positions); at += block) {
        bool plain;
        uint32_t wanted = seen(j, t, at, plain);
        if (!wanted) {
            continue;
        }
        load_block(j.k, t, at, wanted, x.k);
        load_block(j.v, t, at, wanted, x.v);
        switch (rows) {
        case 1: add_few<1>(j, t, x, to, at, plain); continue;
        case 2: add_few<2>(j, t, x, to, at, plain); continue;
        case 3: add_few<3>(j, t, x, to, at, plain); continue;
        case 4: add_few<4>(j, t, x, to, at, plain); continue;
        }
        for (int first = 0; first < t.vectors; first += set_vectors) {
            switch (std::min(set_vectors, t.vectors - first)) {
            case 1: add_block<1>(j, t, x, to, first, at, plain); break;
            case 2: add_block<2>(j, t, x, to, first, at, plain); break;
            default: add_block<3>(j, t, x, to, first, at, plain);
            }
        }
    }
    for (int r = 0; r < rows; r++) {
        for (int64_t d = 0; d < j.dv; d++) {
            to.o[d][r] = x.few_sums[(r * j.dv + d) / width][d % width];
        }
    }
}

// merge adds what was summed up for the next positions.
__attribute__((noinline)) void merge(const job & j, const tile & t, sums & to, const sums & next) {
    for (int first = 0; first < t.vectors; first += set_vectors) {
        int n = std::min(set_vectors, t.vectors - first);
        for (int i = 0; i < n; i++) {
            vec & most = to.most[first + i];
            const vec & other = next.most[first + i];
            vec top = most > other ? most : other;
            vec a = exp_of(most - top), b = exp_of(other - top);
            most = top;
            to.sum[first + i] = to.sum[first + i] * a + next.sum[first + i] * b;
            for (int64_t d = 0; d < j.dv; d++) {
                size_t at = size_t(first) * size_t(j.dv) + size_t(d * n + i);
                to.o[at] = to.o[at] * a + next.o[at] * b;
            }
        }
    }
}

void store(const job & j, const tile & t, const sums & s) {
    for (int first = 0; first < t.vectors; first += set_vectors) {
        int n = std::min(set_vectors, t.vectors - first);
        const float * from = reinterpret_cast<const float *>(s.o + size_t(first) * size_t(j.dv));
        for (int i = 0; i < n * width && first * width + i < t.rows; i++) {
            int64_t row = t.row + first * width + i;
            float sum = reinterpret_cast<const float *>(s.sum + first)[i];
            float share = sum > 0 ? 1 / sum : 0;
            int64_t token = row / j.group, head = t.head * j.group + row % j.group;
            float * to = reinterpret_cast<float *>(j.out + size_t((t.stream * j.q->ne[1] + token) * j.q->ne[2] + head) * j.out_row);
            for (int64_t d = 0; d < j.dv; d++) {
                to[d] = from[d * n * width + i] * share;
            }
        }
    }
}

void compute(const ggml_compute_params * p, const job & j) {
    auto base = (reinterpret_cast<uintptr_t>(p->wdata) + sizeof(vec) - 1) / sizeof(vec) * sizeof(vec);
    vec * memory = reinterpret_cast<vec *>(base);
    scratch x(j, memory + size_t(p->ith) * j.thread_size());
    bool split = j.split_size(p->nth) > 0;
    if (p->ith == 0) {
        ggml_threadpool_chunk_set(p->threadpool, p->nth);
    }
    ggml_barrier(p->threadpool);
    int64_t units = j.all_tiles() * (split ? j.pieces : 1), loaded = -1;
    vec * parts = memory + size_t(p->nth) * j.thread_size();
    for (int64_t unit = p->ith; unit < units; unit = ggml_threadpool_chunk_add(p->threadpool, 1)) {
        // All heads of a piece in turn: their rows lie side by side.
        int64_t n = unit % j.all_tiles(), i = unit / j.all_tiles();
        tile t(j, n);
        if (n != loaded) {
            load_rows(j, t, x.q);
            loaded = n;
        }
        if (split) {
            sums s = sums_at(j, parts + size_t(n * j.pieces + i) * j.sums_size());
            add_piece(j, t, i, x, s);
            continue;
        }
        clear(j, t, x.whole);
        for (i = 0; i < j.pieces; i++) {
            add_piece(j, t, i, x, x.part);
            merge(j, t, x.whole, x.part);
        }
        store(j, t, x.whole);
    }
    if (!split) {
        return;
    }
    ggml_barrier(p->threadpool);
    for (int64_t n = p->ith; n < j.all_tiles(); n += p->nth) {
        tile t(j, n);
        clear(j, t, x.whole);
        for (int64_t i = 0; i < j.pieces; i++) {
            merge(j, t, x.whole, sums_at(j, parts + size_t(n * j.pieces + i) * j.sums_size()));
        }
        store(j, t, x.whole);
    }
}

// readable tells whether load_block knows a tensor's rows.
bool readable(const ggml_tensor * x) {
    const ggml_type_traits * traits = ggml_get_type_traits(x->type);
    return (x->type == GGML_TYPE_F32 || traits->to_float) && x->ne[0] % traits->blck_size == 0 && x->nb[0] == traits->type_size;
}

// known tells whether an operation is one that this kernel computes. ggml's own takes the
// others: positions by slope (ALiBi), a cap on scores, and sinks.
bool known(const ggml_tensor * op) {
    if (op->op != GGML_OP_FLASH_ATTN_EXT || op->src[4]) {
        return false;
    }
    float slope, cap;
    std::memcpy(&slope, op->op_params + 1, sizeof slope);
    std::memcpy(&cap, op->op_params + 2, sizeof cap);
    const ggml_tensor * q = op->src[0], * k = op->src[1], * v = op->src[2], * mask = op->src[3];
    return slope == 0 && cap == 0 && q->type == GGML_TYPE_F32 && q->nb[0] == sizeof(float) && readable(k) && readable(v) && v->ne[0] % width == 0 &&
           q->ne[2] % k->ne[2] == 0 && k->ne[2] == v->ne[2] && q->ne[3] == k->ne[3] && q->ne[3] == v->ne[3] &&
           (!mask || (mask->type == GGML_TYPE_F16 && mask->ne[2] == 1 && mask->nb[0] == sizeof(uint16_t)));
}

class attention : public ggml::cpu::tensor_traits, public ggml::cpu::extra_buffer_type {
public:
    bool work_size(int threads, const ggml_tensor * op, size_t & size) override {
        size = job(op).size(threads);
        return true;
    }
    bool compute_forward(ggml_compute_params * params, ggml_tensor * op) override {
        job j(op);
        if (params->wsize < j.size(params->nth)) {
            return false;
        }
        compute(params, j);
        return true;
    }
    bool supports_op(ggml_backend_dev_t, const ggml_tensor *) override { return false; }
    ggml::cpu::tensor_traits * get_tensor_traits(const ggml_tensor * op) override { return known(op) ? this : nullptr; }
};

} // namespace

void use_attention() {
    static attention kernel;
    static ggml_backend_buffer_type type{};
    register_kernel(type, kernel);
}

void register_kernel(ggml_backend_buffer_type & type, ggml::cpu::extra_buffer_type & kernel) {
    for (size_t i = 0; i < ggml_backend_dev_count(); i++) {
        ggml_backend_dev_t device = ggml_backend_dev_get(i);
        ggml_backend_dev_props p;
        ggml_backend_dev_get_props(device, &p);
        if (p.type != GGML_BACKEND_DEVICE_TYPE_CPU) {
            continue;
        }
        // Those who load models get the list of buffer types as it is when it is first asked
        // for. This one only carries the kernel; no weights go there.
        void * f = ggml_backend_reg_get_proc_address(ggml_backend_dev_backend_reg(device), "ggml_backend_dev_get_extra_bufts");
        if (f) {
            reinterpret_cast<ggml_backend_buffer_type_t * (*)(ggml_backend_dev_t)>(f)(device);
        }
        type.device = device;
    }
    type.context = &kernel;
    ggml_backend_cpu_get_extra_buffer_types().push_back(&type);
}
