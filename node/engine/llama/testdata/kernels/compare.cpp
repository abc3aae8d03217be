// Runs ggml graphs of one operation with and without the kernels.

#include <cstdio>
#include <cstdlib>
#include <cstdlib>
#include <ctime>

#include "../../../internal/kernels/graph.h"
#include "../../bridge.h"

#if defined(__linux__)
#include <sys/mman.h>
#endif

extern "C" {
int ggml_cpu_has_avx512(void);
void * ggml_backend_buft_alloc_buffer(void * type, size_t size);
void * ggml_backend_buffer_get_base(void * buffer);
int ggml_backend_tensor_alloc(void * buffer, kernels::tensor * t, void * address);
void ggml_backend_tensor_set(kernels::tensor * t, const void * data, size_t offset, size_t size);
}

// ggml's definition replaces this one, unless tandem-c++ has left it out.
__attribute__((weak)) void * ggml_backend_cpu_repack_buffer_type() {
    std::fputs("this build lacks ggml's repacking; run the benchmark with CXX=g++\n", stderr);
    std::exit(1);
}

namespace {

using namespace kernels;
using values = std::vector<float>;

constexpr int32_t types[] = {TYPE_Q4_0, TYPE_Q5_0, TYPE_Q8_0, TYPE_IQ4_NL, TYPE_MXFP4,   TYPE_Q2_K, TYPE_Q3_K,
                             TYPE_Q4_K, TYPE_Q5_K, TYPE_Q6_K, TYPE_IQ4_XS, TYPE_IQ3_XXS, TYPE_IQ3_S, TYPE_F32, TYPE_F16, TYPE_BF16};
constexpr int by_ggml = -1;
constexpr size_t memory_bytes = 1 << 30;

host h;
void * installed;
int failures;

void install(int variant) {
#define FIND(name) h.symbols.name = td_ggml_function(#name);
    FIND(ggml_barrier) FIND(ggml_get_type_traits) FIND(ggml_init) FIND(ggml_free) FIND(ggml_new_tensor_4d) FIND(ggml_new_graph_custom)
    FIND(ggml_build_forward_expand) FIND(ggml_graph_compute_with_ctx) FIND(ggml_mul_mat) FIND(ggml_mul_mat_id) FIND(ggml_flash_attn_ext)
    h.symbols.extra_buffer_types = td_ggml_hook();
    if (installed) {
        tk_select(installed, by_ggml);
    }
    char problem[256];
    if (!(installed = tk_install(&h.symbols, 7, variant, problem, sizeof problem))) {
        std::printf("%s: %s\n", tk_variant(variant), problem);
        std::exit(1);
    }
}

values result(graphs & g, tensor * op, int variant, int threads = 1) {
    tk_select(installed, variant);
    return g.result(op, threads);
}

void expect(bool ok, int variant, const tensor * op, const char * problem) {
    if (!ok) {
        const tensor * w = op->src[0];
        std::printf("%s, %s %ldx%ldx%ld, result %ldx%ldx%ld: %s\n", tk_variant(variant), h.traits(w->type).type_name, long(w->ne[0]), long(w->ne[1]), long(w->ne[2]),
                    long(op->ne[0]), long(op->ne[1]), long(op->ne[2]), problem);
        failures++;
    }
}

bool is_portable(int variant) { return std::strcmp(tk_variant(variant), "portable") == 0; }

// rough mixes runs of ordinary activations, of zeros, and of extremes that could overflow.
tensor * rough(graphs & g, int64_t width, int64_t columns, int64_t planes = 1) {
    tensor * t = g.uniform(-1, 1, width, columns, planes);
    for (int64_t i = 0; i < width * columns * planes; i++) {
        float & x = graphs::begin(t)[i];
        x = i / 256 % 7 == 1 ? 0 : i / 256 % 7 == 2 ? std::copysign(3.0f, x) : x * x * x * float(1 + i / 256 % 5);
    }
    return t;
}

// at_end_of_memory moves a tensor so that reading beyond it is a fault.
tensor * at_end_of_memory(tensor * t) {
#if defined(__linux__)
    constexpr size_t page = 1 << 16;
    size_t size = (t->nb[3] + page - 1) / page * page;
    auto * p = static_cast<char *>(mmap(nullptr, size + page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
    mprotect(p + size, page, PROT_NONE);
    t->data = std::memcpy(p + size - t->nb[3], t->data, t->nb[3]);
#endif
    return t;
}

// check_product returns the result, which must be the same for every variant. A tie in the
// rounding of an activation may go the other way than in ggml, which also rounds them to BF16.
values check_product(graphs & g, tensor * op, int variant, int threads) {
    values got = result(g, op, variant, threads);
    expect(deviation(got, result(g, op, by_ggml)) < (op->src[0]->type == TYPE_BF16 ? 1e-2f : 2e-3f), variant, op, "deviates from ggml");
    expect(got == result(g, op, 0), variant, op, "has other bits than the first variant on one thread");
    return got;
}

// check_batches compares the last columns of a batch, computed alone, with all of it.
void check_batches(int32_t type, int64_t width, int64_t rows, int variant) {
    graphs g(h, memory_bytes);
    tensor * w = at_end_of_memory(g.weights(type, width, rows)), * x = rough(g, width, 131);
    tensor * exact = g.op(h.symbols.ggml_mul_mat, w, g.activations(width, 3));
    expect(deviation(result(g, exact, variant), result(g, exact, by_ggml)) < 1e-5f, variant, exact, "deviates from ggml without ties");
    values whole = check_product(g, g.op(h.symbols.ggml_mul_mat, w, x), variant, 1);
    for (int64_t n : {1, 2, 3, 4, 5, 6, 7, 13, 67, 128}) {
        tensor * tail = g.empty(TYPE_F32, width, n);
        std::copy(graphs::end(x) - width * n, graphs::end(x), graphs::begin(tail));
        tensor * op = g.op(h.symbols.ggml_mul_mat, w, tail);
        values got = result(g, op, variant, n == 1 || n == 67 ? 3 : 1);
        expect(std::equal(got.rbegin(), got.rend(), whole.rbegin()), variant, op, "has other bits than a larger batch");
    }
}

// check_experts also checks matrices that are broadcast over heads. One expert is never used.
void check_experts(int32_t type, int variant) {
    constexpr int width = 512, experts = 6, used = 2;
    graphs g(h, memory_bytes);
    tensor * w = g.weights(type, width, 40, experts);
    for (int tokens : {1, 7, 50}) {
        tensor * ids = g.empty(TYPE_I32, used, tokens);
        for (int i = 0; i < used * tokens; i++) {
            static_cast<int32_t *>(ids->data)[i] = i % used == 0 ? 5 : i * i % 11 % 4;
        }
        check_product(g, g.op(h.symbols.ggml_mul_mat_id, w, rough(g, width, 1, tokens), ids), variant, 1);
        check_product(g, g.op(h.symbols.ggml_mul_mat_id, w, rough(g, width, used, tokens), ids), variant, 2);
        check_product(g, g.op(h.symbols.ggml_mul_mat, w, rough(g, width, tokens, 2 * experts)), variant, 1);
    }
}

// check_skipped_experts compares with the same product without the index -1, which this ggml lacks.
void check_skipped_experts(int32_t type, int variant) {
    constexpr int width = 256, rows = 40, used = 2, tokens = 3;
    graphs g(h, memory_bytes);
    tensor * ids = g.empty(TYPE_I32, used, tokens);
    auto * chosen = static_cast<int32_t *>(ids->data);
    std::fill_n(chosen, used * tokens, 1);
    tensor * op = g.op(h.symbols.ggml_mul_mat_id, g.weights(type, width, rows, 2), g.activations(width, 1, tokens), ids);
    values want = result(g, op, variant);
    for (int skipped : {0, 4, 5, 1, 2, 3}) {
        chosen[skipped] = -1;
        std::fill_n(want.begin() + skipped * rows, rows, 0.0f);
        expect(result(g, op, variant, 1 + skipped % 2) == want, variant, op, "does not skip an expert of index -1");
    }
}

// text is the attention of `length` tokens, each to a window of those before it.
struct text {
    int32_t type;
    int64_t dk, dv, heads, group, positions, streams, length, window;
    bool has_sinks = false;
    graphs g{h, memory_bytes};
    tensor * q = g.uniform(-1, 1, dk, length, heads * group, streams), * k = cache(dk), * v = cache(dv);
    tensor * sinks = has_sinks ? g.uniform(-3, 6, heads * group, 1) : nullptr;

    // The rows of all heads of a position are adjacent.
    tensor * cache(int64_t n) {
        tensor * t = g.empty(type, n, positions, heads, streams), * x = g.uniform(-2, 2, n, positions, heads, streams);
        h.traits(type).from_float_ref(graphs::begin(x), t->data, n * positions * heads * streams);
        t->nb[2] = t->nb[1];
        t->nb[1] *= size_t(heads);
        return t;
    }

    tensor * op(int64_t from, int64_t to) {
        tensor * some = g.empty(TYPE_F32, dk, to - from, heads * group, streams), * mask = g.empty(TYPE_F16, positions, to - from);
        some->data = row_of<float>(q, from, 0);
        std::copy_n(q->nb, 4, some->nb);
        for (int64_t t = from; t < to; t++) {
            for (int64_t p = 0; p < positions; p++) {
                row_of<uint16_t>(mask, t - from, 0)[p] = p <= t && p > t - window ? 0 : 0xfc00;
            }
        }
        tensor * attention = g.op(h.symbols.ggml_flash_attn_ext, some, k, v, mask, 1 / std::sqrt(float(dk)), 0.0f, 0.0f);
        attention->src[4] = sinks;
        return attention;
    }

    // error compares one row with softmax(Q K^T / √dk) V in double precision.
    double error(const float * got, int64_t stream, int64_t token, int64_t head) const {
        values row(size_t(std::max(dk, dv)));
        std::vector<double> want(row.size());
        double sum = sinks ? std::exp(double(graphs::begin(sinks)[head])) : 0, worst = 0;
        for (int64_t p = std::max<int64_t>(0, token - window + 1); p <= token; p++) {
            h.traits(type).to_float(row_of<char>(k, p, head / group, stream), row.data(), dk);
            double score = 0;
            for (size_t d = 0; d < size_t(dk); d++) {
                score += double(row_of<float>(q, token, head, stream)[d]) * row[d];
            }
            double weight = std::exp(score / std::sqrt(double(dk)));
            sum += weight;
            h.traits(type).to_float(row_of<char>(v, p, head / group, stream), row.data(), dv);
            for (size_t d = 0; d < size_t(dv); d++) {
                want[d] += weight * row[d];
            }
        }
        for (size_t d = 0; d < size_t(dv); d++) {
            worst = std::max(worst, std::isfinite(got[d]) ? std::abs(got[d] - want[d] / sum) : 1e9);
        }
        return worst;
    }

    bool accurate(const values & whole) const {
        double worst = 0;
        for (int64_t i = 0; i < streams * length * heads * group; i += 1 + length / 10) {
            worst = std::max(worst, error(&whole[size_t(i * dv)], i / (heads * group) / length, i / (heads * group) % length, i % (heads * group)));
        }
        return worst < 1e-5;
    }

    void check(int variant) {
        tensor * all = op(0, length);
        values whole = result(g, all, variant);
        expect(accurate(whole), variant, all, "deviates from the formula");
        expect(length > 100 || !accurate(result(g, all, by_ggml)), variant, all, "the test accepts ggml's sums in 16 bits");
        expect(is_portable(variant) || whole == result(g, all, 0), variant, all, "has other bits than the first variant");
        int64_t row = heads * group * dv, n = 0;
        for (int64_t tokens : {1, 2, 3, 7, 33, 64}) {
            for (int64_t from = 0; from < length; from += std::max(tokens, length / 4 - 1)) {
                int64_t to = std::min(from + tokens, length), size = (to - from) * row;
                tensor * part = op(from, to);
                values some = result(g, part, variant, n++ % 3 == 0 ? 2 + int(n % 2) : 1);
                for (int64_t s = 0; s < streams; s++) {
                    expect(std::equal(some.data() + s * size, some.data() + (s + 1) * size, &whole[size_t((s * length + from) * row)]), variant, part, "has other bits than the whole text");
                }
            }
        }
    }
};

// repacked copies weights into the layout that llama-server uses, for the types that have one on x86-64.
tensor * repacked(graphs & g, tensor * w) {
    bool has_layout = w->type == TYPE_Q4_0 || w->type == TYPE_Q4_K || w->type == TYPE_IQ4_NL || (w->type == TYPE_Q2_K && ggml_cpu_has_avx512());
    if (!has_layout) {
        return w;
    }
    tensor * copy = g.empty(w->type, w->ne[0], w->ne[1]);
    copy->data = nullptr;
    void * buffer = ggml_backend_buft_alloc_buffer(ggml_backend_cpu_repack_buffer_type(), copy->nb[3]); // lives until the program ends
    ggml_backend_tensor_alloc(buffer, copy, ggml_backend_buffer_get_base(buffer));
    ggml_backend_tensor_set(copy, w->data, 0, copy->nb[3]);
    return copy;
}

double cpu_seconds(graphs & g, tensor * op, int variant) {
    tk_select(installed, variant);
    std::clock_t from = std::clock();
    g.compute(op, 1);
    return double(std::clock() - from) / CLOCKS_PER_SEC;
}

} // namespace

extern "C" int check_kernels() {
    for (int variant = 0; tk_variant(variant); variant++) {
        install(variant);
        for (int32_t type : types) {
            if (!is_portable(variant)) {
                int64_t block = std::max<int64_t>(8, h.traits(type).blck_size);
                check_batches(type, 256, 64, variant);
                check_batches(type, 1280, 45, variant);
                check_batches(type, 11 * block, 32, variant);
                check_batches(type, block, 1, variant);
                check_experts(type, variant);
                check_skipped_experts(type, variant);
            }
        }
        constexpr int64_t always = 1 << 20;
        text{TYPE_F16, 64, 64, 3, 3, 512, 1, 500, always}.check(variant);
        text{TYPE_F16, 48, 40, 2, 1, 288, 2, 270, always}.check(variant);
        text{TYPE_F16, 32, 64, 1, 7, 768, 1, 700, 100}.check(variant);
        text{TYPE_F16, 128, 128, 1, 8, 320, 2, 300, always}.check(variant);
        text{TYPE_F16, 64, 64, 2, 1, 40, 3, 39, always}.check(variant);
        text{TYPE_F16, 64, 64, 2, 8, 320, 1, 300, 128, true}.check(variant);
        text{TYPE_Q8_0, 64, 32, 2, 2, 288, 1, 280, always}.check(variant);
    }
    std::fflush(stdout);
    return failures > 0;
}

extern "C" void bench_products(int variant, int width) {
    install(variant);
    std::printf("%s; columns: billions of multiply-adds per second on one thread (ratio to ggml with repacking); best of 3\n", tk_variant(variant));
    for (int32_t type : types) {
        graphs g(h, memory_bytes);
        const type_traits & traits = h.traits(type);
        // Larger than the processor's caches; wide batches use only its first rows.
        int64_t rows = (96 << 20) / (width / traits.blck_size * int64_t(traits.type_size));
        tensor * w = g.weights(type, width, rows / 32 * 32), * packed = repacked(g, w);
        std::printf("%-8s", traits.type_name);
        for (int n : {1, 2, 3, 4, 8, 16, 128}) {
            w->ne[1] = packed->ne[1] = (n <= 4 ? rows : std::min(rows, std::max<int64_t>(1024, 2 * rows / n))) / 32 * 32;
            tensor * x = g.activations(width, n), * op = g.op(h.symbols.ggml_mul_mat, w, x), * their_op = g.op(h.symbols.ggml_mul_mat, packed, x);
            double ours = INFINITY, theirs = INFINITY;
            for (int i = 0; i < 3; i++) {
                theirs = std::min(theirs, cpu_seconds(g, their_op, by_ggml));
                ours = std::min(ours, cpu_seconds(g, op, variant));
            }
            std::printf("  %d: %5.1f (%.2f)", n, double(w->ne[1]) * width * n / ours * 1e-9, theirs / ours);
        }
        std::puts("");
    }
    std::fflush(stdout);
}
