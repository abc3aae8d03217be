// Matrix products on x86. Weights stay in the mapped file. A panel of rows is unpacked tile by
// tile into the L1 cache, with one lane for each row, and multiplied by all columns of a group.
// For a few columns that detour costs more than the products, so the direct path multiplies
// the weights as it unpacks them. Both paths round the same sums in the same order.
//
// A kernel K has:
//   type, block, step        as in struct format; a tile is `step` weights wide
//   bytes(n)                 of n weights in the file
//   tile, input              unpacked weights, and a column's converted activations for them
//   columns                  how many columns have their sums in registers
//   convert, unpack, add<C>  for a tile of n weights, which is less than `step` at the end of a row
//   add_directly<C>          unpack and add for one vector of rows, without a tile; n covers up to
//   direct_steps             this many steps

constexpr int panel_vectors = 2, panel_rows = panel_vectors * lanes;
constexpr int direct_columns = 4; // the most that have their sums in registers beside the weights
constexpr size_t prefetch_margin = 2048; // beyond the next rows, which may be short

using panel_sums = floats[panel_vectors];

#define EACH_COLUMN _Pragma("GCC unroll 16") for (int c = 0; c < C; c++)
#define EACH_SUM EACH_COLUMN _Pragma("GCC unroll 2") for (int v = 0; v < panel_vectors; v++)

// held keeps the compiler from reordering a chain of sums, which would spill registers.
template <typename T> KERNEL T held(T x) {
    asm("" : "+v"(x));
    return x;
}

// prefetcher loads the next panel into the L2 cache, in file order. Memory is busy all the time
// only if every phase of the work issues a few requests.
struct prefetcher {
    const uint8_t * next, * end; // end: as far as the current tile should get

    KERNEL void lines(int n) {
#pragma GCC unroll 8
        for (int i = 0; i < n; i++, next += cache_line) {
            __builtin_prefetch(next, 0, 2);
        }
    }
    KERNEL void some() {
        if (next < end) {
            lines(lanes / 4);
        }
    }
};

// prefetch_bytes loads the cache lines at p + i, for the multiples i of their size in [from, to).
// The requests stay after the computation of `after`. The compiler would issue those of a whole
// block at once, and the processor would stall on them.
template <typename T> KERNEL void prefetch_bytes(const uint8_t * p, int from, int to, T & after) {
#pragma GCC unroll 16
    for (size_t i = (size_t(from) + cache_line - 1) / cache_line * cache_line; i < size_t(to); i += cache_line) {
        asm volatile("prefetcht1 %1" : "+v"(after) : "m"(p[i]));
    }
}

template <typename K> KERNEL int width_at(const group & g, int64_t step) { return int(std::min<int64_t>(K::step, g.width - step * K::step)); }

template <typename K> void convert(const group & g, int64_t step, int64_t end) {
    for (int c = 0; c < g.count; c++) {
        for (int64_t s = step; s < end; s++) {
            K::convert(g.columns[c].in + s * K::step, width_at<K>(g, s), static_cast<typename K::input *>(g.inputs)[s * g.count + c]);
        }
    }
}

template <typename K, int C = K::columns>
KERNEL void add_columns(const typename K::tile & t, int n, const typename K::input * x, int count, panel_sums * totals, prefetcher & ahead) {
    for (; count >= C; count -= C, x += C, totals += C) {
        K::template add<C>(t, n, x, totals, ahead);
    }
    if constexpr (C > 1) {
        add_columns<K, (C > 6 ? C / 2 : C - 1)>(t, n, x, count, totals, ahead);
    }
}

template <typename K> void multiply_tiles(const host & h, const group & g, int64_t row, int64_t end) {
    typename K::tile t;
    panel_sums totals[group_columns];
    for (; row < end; row += panel_rows) {
        size_t rows = size_t(std::min<int64_t>(panel_rows, end - row));
        const uint8_t * panel = g.weights + size_t(row) * g.stride;
        prefetcher ahead{panel + panel_rows * g.stride, panel + panel_rows * g.stride};
        auto * x = static_cast<const typename K::input *>(g.inputs);
        std::memset(totals, 0, size_t(g.count) * sizeof totals[0]);
        for (size_t at = 0, step = 0; at < g.stride; at += K::bytes(K::step), step++, x += g.count) {
            int n = width_at<K>(g, int64_t(step));
            const uint8_t * p = panel + at;
            size_t stride = g.stride, bytes = K::bytes(n);
            // Where rows would reach beyond the matrix, a padded copy is read.
            uint8_t padded[panel_rows][K::bytes(K::step)];
            if (rows < panel_rows) {
                std::memset(padded, 0, sizeof padded);
                for (size_t r = 0; r < rows; r++) {
                    std::memcpy(padded[r], p + r * stride, bytes);
                }
                p = padded[0];
                stride = sizeof padded[0];
            }
            ahead.end += panel_rows * bytes;
#pragma GCC unroll 1
            for (int v = 0; v < panel_vectors; v++) {
                K::unpack(h, p + size_t(v) * lanes * stride, stride, n, t, v, ahead);
            }
            add_columns<K>(t, n, x, g.count, totals, ahead);
            while (ahead.next < ahead.end) {
                ahead.lines(1);
            }
        }
        for (int c = 0; c < g.count; c++) {
            float * out = g.columns[c].out + row;
            if (rows < panel_rows) {
                std::memcpy(out, totals[c], rows * sizeof(float));
            } else {
                store(out, totals[c][0]);
                store(out + lanes, totals[c][1]);
            }
        }
    }
}

// multiply_directly computes whole vectors of rows for a group of C columns.
template <typename K, int C> __attribute__((noinline)) void multiply_directly(const host & h, const group & g, int64_t row, int64_t end) {
    constexpr int n = K::step * K::direct_steps;
    const size_t stride = g.stride;
    for (; row < end; row += lanes) {
        const uint8_t * p = g.weights + size_t(row) * stride, * ahead = p + lanes * stride + prefetch_margin;
        auto * x = static_cast<const typename K::input *>(g.inputs);
        floats totals[C] = {};
#pragma GCC unroll 1
        for (int64_t left = g.width; left > 0; left -= n, x += C * K::direct_steps, p += K::bytes(n), ahead += lanes * K::bytes(n)) {
            K::template add_directly<C>(h, p, stride, int(std::min<int64_t>(left, n)), x, totals, ahead);
        }
        EACH_COLUMN store(g.columns[c].out + row, totals[c]);
    }
}

template <typename K> void multiply(const host & h, const group & g, int64_t row, int64_t end) {
    if (g.count <= direct_columns) {
        constexpr decltype(&multiply_directly<K, 1>) direct[direct_columns] = {multiply_directly<K, 1>, multiply_directly<K, 2>, multiply_directly<K, 3>, multiply_directly<K, 4>};
        int64_t whole = end - (end - row) % lanes;
        direct[g.count - 1](h, g, row, whole);
        row = whole;
    }
    if (row < end) {
        multiply_tiles<K>(h, g, row, end);
    }
}

template <typename K, const variant * ForOneToken = nullptr>
constexpr format format_for{K::type, K::block, K::step, sizeof(typename K::input), convert<K>, multiply<K>, ForOneToken};
