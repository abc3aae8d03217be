// Runs ggml graphs of one product with and without the kernels of matmul.cpp.

#include <algorithm>
#include <cmath>
#include <cstdio>
#include <cstring>
#include <ctime>
#include <random>

#include "../../attention_abi.h"
#include "../../matmul.h"
#include "../../matmul_abi.h"

extern "C" {
struct ggml_context;
struct ggml_cgraph;
struct ggml_init_params {
    size_t size;
    void * memory;
    bool no_alloc;
};
ggml_context * ggml_init(ggml_init_params);
void ggml_free(ggml_context *);
ggml_tensor * ggml_new_tensor_3d(ggml_context *, int type, int64_t, int64_t, int64_t);
ggml_tensor * ggml_mul_mat(ggml_context *, ggml_tensor *, ggml_tensor *);
ggml_tensor * ggml_mul_mat_id(ggml_context *, ggml_tensor *, ggml_tensor *, ggml_tensor *);
ggml_cgraph * ggml_new_graph(ggml_context *);
void ggml_build_forward_expand(ggml_cgraph *, ggml_tensor *);
int ggml_graph_compute_with_ctx(ggml_context *, ggml_cgraph *, int threads);
}

namespace {

using namespace matmul;

constexpr int types[] = {TYPE_Q4_0, TYPE_Q5_0, TYPE_Q8_0, TYPE_MXFP4, TYPE_Q4_K, TYPE_Q5_K, TYPE_Q6_K, TYPE_F16, TYPE_BF16, TYPE_F32};

const ggml_type_traits & traits(int type) { return *ggml_get_type_traits(ggml_type(type)); }

// random_values mixes runs of ordinary values, of zeros, and of extremes that could overflow.
std::vector<float> random_values(int64_t n) {
    static std::mt19937 rng(1);
    std::normal_distribution<float> normal;
    std::vector<float> x(size_t(n), 0);
    for (int64_t run = 0; run < n; run += 256) {
        unsigned kind = rng() % 8;
        float scale = std::exp(normal(rng));
        for (int64_t i = run; i < std::min(n, run + 256) && kind != 0; i++) {
            x[size_t(i)] = kind == 1 ? std::copysign(scale, normal(rng)) : scale * normal(rng);
        }
    }
    return x;
}

// fill repeats its first rows in a large tensor, because quantising is slow.
ggml_tensor * fill(ggml_tensor * t) {
    constexpr int64_t distinct = 251;
    char * data = static_cast<char *>(t->data);
    for (int64_t row = 0; row < t->ne[1] * t->ne[2]; row++, data += t->nb[1]) {
        if (row >= distinct) {
            std::memcpy(data, data - distinct * t->nb[1], t->nb[1]);
        } else if (t->type == GGML_TYPE_F32) {
            std::memcpy(data, random_values(t->ne[0]).data(), t->nb[1]);
        } else {
            traits(t->type).from_float_ref(random_values(t->ne[0]).data(), data, t->ne[0]);
        }
    }
    return t;
}

struct context {
    ggml_context * c = ggml_init({1u << 30, nullptr, false});
    ~context() { ggml_free(c); }

    ggml_tensor * tensor(int type, int64_t k, int64_t rows, int64_t planes = 1) { return fill(ggml_new_tensor_3d(c, type, k, rows, planes)); }

    // run returns the CPU seconds of the calling thread.
    double run(ggml_tensor * op, bool ours, int threads) {
        auto & kernels = ggml_backend_cpu_get_extra_buffer_types();
        auto saved = kernels;
        if (!ours) {
            kernels.clear();
        }
        ggml_cgraph * graph = ggml_new_graph(c);
        ggml_build_forward_expand(graph, op);
        std::memset(op->data, 0xff, op->nb[3]); // NaN
        timespec from, to;
        clock_gettime(CLOCK_THREAD_CPUTIME_ID, &from);
        ggml_graph_compute_with_ctx(c, graph, threads);
        clock_gettime(CLOCK_THREAD_CPUTIME_ID, &to);
        kernels = saved;
        return double(to.tv_sec - from.tv_sec) + double(to.tv_nsec - from.tv_nsec) * 1e-9;
    }

    std::vector<float> result(ggml_tensor * op, bool ours, int threads) {
        run(op, ours, threads);
        auto * x = static_cast<float *>(op->data);
        return {x, x + op->nb[3] / sizeof(float)};
    }
};

int failures;

void expect(bool ok, const ggml_tensor * op, const char * problem) {
    if (!ok) {
        const ggml_tensor * w = op->src[0];
        std::printf("%s %ldx%ldx%ld by %ldx%ld columns: %s\n", traits(w->type).type_name, w->ne[0], w->ne[1], w->ne[2], op->ne[1], op->ne[2], problem);
        failures++;
    }
}

bool replaced(const ggml_tensor * op) {
    return static_cast<ggml::cpu::extra_buffer_type *>(ggml_backend_cpu_get_extra_buffer_types().back()->context)->get_tensor_traits(op);
}

// check_batches compares batches of every size with ggml's result for the largest.
void check_batches(int type, int64_t k, int64_t rows, bool supported) {
    context c;
    ggml_tensor * w = c.tensor(type, k, rows), * x = c.tensor(TYPE_F32, k, 70);
    std::vector<float> want = c.result(ggml_mul_mat(c.c, w, x), false, 1);
    for (int64_t n = 1; n <= x->ne[1]; n++) {
        ggml_tensor * tail = ggml_new_tensor_3d(c.c, TYPE_F32, k, n, 1);
        std::memcpy(tail->data, static_cast<char *>(x->data) + x->nb[2] - tail->nb[2], tail->nb[2]);
        ggml_tensor * op = ggml_mul_mat(c.c, w, tail);
        std::vector<float> got = c.result(op, true, n == 1 || n == 67 ? 3 : 1);
        expect(std::equal(got.rbegin(), got.rend(), want.rbegin()), op, "differs from ggml's batch");
        expect(!supported || replaced(op) || (n > 1 && !traits(type).is_quantized), op, "was left to ggml");
    }
}

void check_equal(context & c, ggml_tensor * op, int threads) {
    expect(c.result(op, true, threads) == c.result(op, false, 1), op, "differs from ggml");
    expect(replaced(op), op, "was left to ggml");
}

// check_experts also checks matrices that are broadcast over heads. One expert is never used.
void check_experts(int type) {
    constexpr int k = 512, experts = 6, used = 2;
    context c;
    ggml_tensor * w = c.tensor(type, k, 40, experts);
    for (int tokens : {1, 7, 50}) {
        ggml_tensor * ids = ggml_new_tensor_3d(c.c, TYPE_I32, used, tokens, 1);
        for (int i = 0; i < used * tokens; i++) {
            static_cast<int32_t *>(ids->data)[i] = i % used == 0 ? 5 : i * i % 11 % 4;
        }
        check_equal(c, ggml_mul_mat_id(c.c, w, c.tensor(TYPE_F32, k, 1, tokens), ids), 1);
        check_equal(c, ggml_mul_mat_id(c.c, w, c.tensor(TYPE_F32, k, used, tokens), ids), 2);
        check_equal(c, ggml_mul_mat(c.c, w, c.tensor(TYPE_F32, k, tokens, 2 * experts)), 1);
    }
}

} // namespace

extern "C" int check_products() {
    use_matmul();
    if (!ggml_cpu_has_avx2()) {
        std::puts("SKIP: this build has no AVX2 and uses ggml's matrix products");
    } else {
        for (int type : types) {
            check_batches(type, 256, 8, true);
            check_batches(type, 1280, 108, true);
            check_batches(type, 512, 13, false);
            check_batches(type, 3 * traits(type).blck_size, 16, false);
            if (traits(type).is_quantized) {
                check_experts(type);
            }
        }
    }
    std::fflush(stdout);
    return failures > 0;
}

extern "C" void bench_products(int k) {
    use_matmul();
    std::puts("columns: billions of multiply-adds per second on one thread (ratio to ggml); best of 3");
    for (int type : types) {
        context c;
        // Larger than the processor's caches; wide batches use only its first rows.
        int64_t rows = (96 << 20) / (k / traits(type).blck_size * int64_t(traits(type).type_size));
        ggml_tensor * w = c.tensor(type, k, rows);
        std::printf("%-6s", traits(type).type_name);
        for (int n : {1, 2, 4, 8, 16, 128}) {
            w->ne[1] = (n <= 2 ? rows : std::min(rows, std::max<int64_t>(2048, 2 * rows / n))) / 32 * 32;
            ggml_tensor * op = ggml_mul_mat(c.c, w, c.tensor(TYPE_F32, k, n));
            if (!replaced(op)) {
                break;
            }
            double best[2] = {INFINITY, INFINITY};
            for (int i = 0; i < 6; i++) {
                best[i % 2] = std::min(best[i % 2], c.run(op, i % 2, 1));
            }
            std::printf("  %d: %5.1f (%.2f)", n, double(w->ne[1]) * k * n / best[1] * 1e-9, best[0] / best[1]);
        }
        std::puts("");
    }
    std::fflush(stdout);
}
