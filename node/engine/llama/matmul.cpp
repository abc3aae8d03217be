// Matrix products on x86, in place of ggml's. A column is the activations of one token. Its
// result does not depend on the other columns or on the number of threads.
//
// Weights stay in the mapped file. A block is unpacked once for a group of columns,
// and weights are prefetched in file order. matmul_formats.h has the arithmetic.

#include "matmul.h"

#if defined(__AVX2__) && defined(__FMA__) && defined(__F16C__)

#include <algorithm>
#include <atomic>
#include <new>
#include <utility>

#include "attention.h"
#include "attention_abi.h"
#include "matmul_floats.h"
#include "matmul_formats.h"

namespace matmul {
namespace {

constexpr int cache_line = 64;
constexpr int quad = 4;           // rows that are finished together
constexpr int panel_rows = 8;     // rows that share a pass over the inputs
constexpr int narrow_columns = 4; // their sums fit into the registers
constexpr int group_columns = 32; // a panel's sums and one block of inputs fit into the L1 cache
constexpr int unit_rows = 32;     // rows that a thread claims at once
constexpr size_t prefetch_bytes = 2048;

struct column {
    const float * in;
    float * out;
};

// group is consecutive columns that multiply one matrix. Its inputs are ordered by block,
// then by column.
struct group {
    const uint8_t * weights;
    int64_t first;
    int count;
};

// share is the units of work that a thread starts with. They are consecutive, so that it
// reads the weights as one stream. Threads that finish early take from other shares.
struct alignas(cache_line) share {
    std::atomic<int64_t> next;
    int64_t end;
};

template <int Bytes> KERNEL void prefetch(const uint8_t *& p) {
#pragma GCC unroll 16
    for (int i = 0; i < Bytes; i += cache_line) {
        __builtin_prefetch(p + i, 0, 2); // into L2
    }
    p += Bytes;
}

// narrow multiplies `quad` rows by N columns, R rows at a time, with the sums in registers.
template <typename F, int N, int R> void narrow(const uint8_t * w, int64_t blocks, const typename F::input * inputs, const column * columns, int64_t row) {
    size_t stride = size_t(blocks) * F::bytes;
    const uint8_t * ahead = w + (R - 1) * stride + prefetch_bytes;
    typename F::sum done[N][quad];
#pragma GCC unroll 1
    for (int first = 0; first < quad; first += R, w += R * stride) {
        typename F::sum sums[N][R] = {};
        const typename F::input * x = inputs;
        for (const uint8_t * p = w; p != w + stride; p += F::bytes, x += N) {
            prefetch<R * F::bytes>(ahead);
            F block[R];
#pragma GCC unroll 16
            for (int i = 0; i < N * R; i++) {
                if (i < R) {
                    block[i].unpack(p + i * stride);
                }
                block[i % R].add(sums[i / R][i % R], x[i / R]);
            }
        }
#pragma GCC unroll 16
        for (int i = 0; i < N * R; i++) {
            done[i / R][first + i % R] = sums[i / R][i % R];
        }
    }
    for (int c = 0; c < N; c++) {
        _mm_storeu_ps(columns[c].out + row, finish(done[c]));
    }
}

// wide multiplies a panel by n columns, with the weights in registers.
template <typename F> void wide(const uint8_t * w, int64_t blocks, const typename F::input * x, const column * columns, int64_t row, int rows, int n) {
    size_t stride = size_t(blocks) * F::bytes;
    const uint8_t * ahead = w + panel_rows * stride;
    typename F::sum sums[group_columns][panel_rows];
    std::memset(sums, 0, size_t(n) * sizeof sums[0]);
    for (const uint8_t * p = w; p != w + stride; p += F::bytes, x += n) {
#pragma GCC unroll 1
        for (int first = 0; first < rows; first += F::rows) {
            prefetch<F::rows * F::bytes>(ahead);
            F block[F::rows];
#pragma GCC unroll 4
            for (int r = 0; r < F::rows; r++) {
                block[r].unpack(p + size_t(first + r) * stride);
            }
#pragma GCC unroll 2
            for (int c = 0; c < n; c++) {
#pragma GCC unroll 4
                for (int r = 0; r < F::rows; r++) {
                    block[r].add(sums[c][first + r], x[c]);
                }
            }
        }
    }
    for (int c = 0; c < n; c++) {
        for (int r = 0; r < rows; r += quad) {
            _mm_storeu_ps(columns[c].out + row + r, finish(sums[c] + r));
        }
    }
}

template <typename F> void multiply(const group & g, int64_t blocks, const void * inputs, const column * columns, int64_t row, int64_t end) {
    const auto * x = static_cast<const typename F::input *>(inputs) + g.first * blocks;
    constexpr int many = std::clamp(128 / F::values, 1, quad), few = std::max(1, many / 2);
    for (; row < end; row += g.count <= narrow_columns ? quad : panel_rows) {
        const uint8_t * w = g.weights + row * blocks * F::bytes;
        switch (g.count) {
        case 1: narrow<F, 1, many>(w, blocks, x, columns, row); break;
        case 2: narrow<F, 2, few>(w, blocks, x, columns, row); break;
        case 3: narrow<F, 3, few>(w, blocks, x, columns, row); break;
        case 4: narrow<F, 4, few>(w, blocks, x, columns, row); break;
        default: wide<F>(w, blocks, x, columns, row, int(std::min<int64_t>(panel_rows, end - row)), g.count);
        }
    }
}

template <typename F> void quantise(const group & g, int64_t blocks, void * inputs, const column * columns, int64_t begin, int64_t end) {
    auto * x = static_cast<typename F::input *>(inputs) + g.first * blocks;
    for (int c = 0; c < g.count; c++) {
        for (int64_t b = begin; b < end; b++) {
            new (x + b * g.count + c) typename F::input(columns[c].in + b * F::values);
        }
    }
}

struct format {
    int values, bytes;
    size_t input_bytes;
    decltype(&matmul::quantise<q8_0>) quantise;
    decltype(&matmul::multiply<q8_0>) multiply;
};

template <typename F> constexpr format format_for{F::values, F::bytes, sizeof(typename F::input), quantise<F>, multiply<F>};

const format * format_of(const ggml_tensor * weights) {
    switch (int(weights->type)) {
    case TYPE_Q4_0: return &format_for<q4_0>;
    case TYPE_Q5_0: return &format_for<q5_0>;
    case TYPE_Q8_0: return &format_for<q8_0>;
    case TYPE_Q4_K: return &format_for<min_k<4>>;
    case TYPE_Q5_K: return &format_for<min_k<5>>;
    case TYPE_Q6_K: return &format_for<q6_k>;
    case TYPE_MXFP4: return &format_for<mxfp4>;
    case TYPE_F32: return &format_for<unquantised<TYPE_F32>>;
    case TYPE_F16: return &format_for<unquantised<TYPE_F16>>;
    case TYPE_BF16: return &format_for<unquantised<TYPE_BF16>>;
    default: return nullptr;
    }
}

template <typename T> T * row_of(const ggml_tensor * t, int64_t i1, int64_t i2) {
    return reinterpret_cast<T *>(static_cast<char *>(t->data) + size_t(i1) * t->nb[1] + size_t(i2) * t->nb[2]);
}

// product is one thread's view of a product. Shares and inputs are common to all
// threads; each lists columns and groups for itself, which saves a barrier.
class product {
public:
    product(const ggml_tensor * op, int threads, int thread, void * memory)
        : op_(op), w_(op->src[0]), format_(*format_of(w_)), threads_(threads), thread_(thread), blocks_(w_->ne[0] / format_.values),
          start_(reinterpret_cast<uintptr_t>(memory)), end_(aligned(start_)) {
        size_t columns = size_t(op->ne[1] * op->ne[2]), matrices = size_t(w_->ne[2]);
        shares_ = common<share>(size_t(threads));
        inputs_ = common<char>(columns * size_t(blocks_) * format_.input_bytes);
        columns_ = own<column>(columns);
        groups_ = own<group>(columns / group_columns + matrices);
        cursors_ = own<int64_t>(matrices);
    }

    size_t size() const { return end_ - aligned(start_) + cache_line; }

    void compute(ggml_threadpool * pool) {
        list_columns();
        int64_t slices = (op_->ne[0] + unit_rows - 1) / unit_rows, units = slices * n_groups_;
        new (shares_ + thread_) share{{units * thread_ / threads_}, units * (thread_ + 1) / threads_};
        quantise_inputs();
        ggml_barrier(pool);
        // One matrix is read once for all groups; each expert is read from start to end.
        bool by_slice = w_->ne[2] == 1;
        for (int i = 0; i < threads_; i++) {
            share & s = shares_[(thread_ + i) % threads_];
            for (int64_t unit; s.next.load(std::memory_order_relaxed) < s.end && (unit = s.next.fetch_add(1, std::memory_order_relaxed)) < s.end;) {
                const group & g = groups_[by_slice ? unit % n_groups_ : unit / slices];
                int64_t row = (by_slice ? unit / n_groups_ : unit % slices) * unit_rows;
                format_.multiply(g, blocks_, inputs_, columns_ + g.first, row, std::min(row + unit_rows, op_->ne[0]));
            }
        }
    }

private:
    const ggml_tensor * op_, * w_;
    const format & format_;
    int threads_, thread_;
    int64_t blocks_, n_groups_ = 0;
    uintptr_t start_, end_;
    share * shares_;
    char * inputs_;
    column * columns_;
    group * groups_;
    int64_t * cursors_;

    static size_t aligned(size_t n) { return (n + cache_line - 1) / cache_line * cache_line; }

    template <typename T> T * common(size_t n) { return reinterpret_cast<T *>(std::exchange(end_, end_ + aligned(n * sizeof(T)))); }
    template <typename T> T * own(size_t n) {
        size_t each = aligned(n * sizeof(T));
        return reinterpret_cast<T *>(std::exchange(end_, end_ + each * size_t(threads_)) + each * size_t(thread_));
    }

    template <typename F> void each_column(F f) const {
        const ggml_tensor * x = op_->src[1], * experts = int(op_->op) == OP_MUL_MAT_ID ? op_->src[2] : nullptr;
        for (int64_t j = 0; j < op_->ne[2]; j++) {
            for (int64_t i = 0; i < op_->ne[1]; i++) {
                int64_t matrix = experts ? row_of<int32_t>(experts, j, 0)[i] : j / (op_->ne[2] / w_->ne[2]);
                f(matrix, column{row_of<float>(x, i % x->ne[1], j), row_of<float>(op_, i, j)});
            }
        }
    }

    // list_columns sorts the columns by matrix and splits them into groups of similar size.
    void list_columns() {
        std::fill_n(cursors_, w_->ne[2], 0);
        each_column([this](int64_t matrix, column) { cursors_[matrix]++; });
        for (int64_t matrix = 0, first = 0; matrix < w_->ne[2]; matrix++) {
            int64_t left = std::exchange(cursors_[matrix], first);
            for (int64_t parts = (left + group_columns - 1) / group_columns; parts > 0; parts--) {
                int count = int(left / parts);
                groups_[n_groups_++] = {row_of<uint8_t>(w_, 0, matrix), first, count};
                first += count;
                left -= count;
            }
        }
        each_column([this](int64_t matrix, column c) { columns_[cursors_[matrix]++] = c; });
    }

    void quantise_inputs() {
        int64_t all = n_groups_ * blocks_, end = all * (thread_ + 1) / threads_;
        for (int64_t at = all * thread_ / threads_; at < end;) {
            const group & g = groups_[at / blocks_];
            int64_t block = at % blocks_, n = std::min(blocks_ - block, end - at);
            format_.quantise(g, blocks_, inputs_, columns_ + g.first, block, block + n);
            at += n;
        }
    }
};

bool accepts(const ggml_tensor * op) {
    bool experts = int(op->op) == OP_MUL_MAT_ID;
    if (!experts && int(op->op) != OP_MUL_MAT) {
        return false;
    }
    const ggml_tensor * w = op->src[0], * x = op->src[1];
    const format * f = format_of(w);
    // For unquantised weights ggml's batch kernel is as fast, and experts have a single kernel.
    // ggml does not use the batch kernel for F32 with permuted activations, as in MLA.
    bool batch = op->ne[1] > 1 && (w->type != GGML_TYPE_F32 || ggml_is_contiguous(x));
    if (!f || (!ggml_get_type_traits(w->type)->is_quantized && (experts || batch))) {
        return false;
    }
    return op->ne[3] == 1 && x->type == GGML_TYPE_F32 && x->nb[0] == sizeof(float) && w->ne[0] % f->values == 0 && w->ne[1] % quad == 0 &&
           w->nb[1] == size_t(w->ne[0] / f->values * f->bytes) && (!experts || op->src[2]->nb[0] == sizeof(int32_t));
}

class products : public ggml::cpu::tensor_traits, public ggml::cpu::extra_buffer_type {
public:
    bool work_size(int threads, const ggml_tensor * op, size_t & size) override {
        size = product(op, threads, 0, nullptr).size();
        return true;
    }
    bool compute_forward(ggml_compute_params * p, ggml_tensor * op) override {
        product(op, p->nth, p->ith, p->wdata).compute(p->threadpool);
        return true;
    }
    bool supports_op(ggml_backend_dev_t, const ggml_tensor *) override { return false; }
    ggml::cpu::tensor_traits * get_tensor_traits(const ggml_tensor * op) override { return accepts(op) ? this : nullptr; }
};

} // namespace
} // namespace matmul

void use_matmul() {
    static matmul::products kernels;
    static ggml_backend_buffer_type type{};
    register_kernel(type, kernels);
}

#else

void use_matmul() {}

#endif
