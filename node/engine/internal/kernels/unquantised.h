// The kernels for F32, F16 and BF16 weights. Activations keep their 32 bits.

struct float_arithmetic {
    static constexpr int block = 8, step = 64, direct_steps = 2, columns = lanes == 16 ? 12 : 6;

    struct tile {
        floats weights[step][panel_vectors];
    };
    struct input {
        float values[step];
    };

    static KERNEL void convert(const float * x, int n, input & to) { std::memcpy(to.values, x, size_t(n) * sizeof(float)); }

    template <int C> static __attribute__((noinline)) void add(const tile & t, int n, const input * x, panel_sums * totals, prefetcher & shared) {
        prefetcher ahead = shared;
        floats sum[C][panel_vectors];
        EACH_SUM sum[c][v] = floats{};
#pragma GCC unroll 1
        for (int first = 0; first < n; first += 4) {
            ahead.some();
#pragma GCC unroll 4
            for (int i = 0; i < 4; i++) {
                floats w[panel_vectors] = {held(t.weights[first + i][0]), held(t.weights[first + i][1])};
                EACH_SUM sum[c][v] = multiply_add(w[v], all(x[c].values[first + i]), sum[c][v]);
            }
        }
        EACH_SUM totals[c][v] += sum[c][v];
        shared = ahead;
    }
};

template <int Type> struct unquantised : float_arithmetic {
    static constexpr int type = Type;

    static constexpr size_t bytes(int n) { return size_t(n) * (Type == TYPE_F32 ? 4 : 2); }

    static KERNEL void read(const uint8_t * p, size_t stride, floats (&w)[block]) {
        if constexpr (Type == TYPE_BF16) {
            words pairs[4];
            transpose(p, stride, pairs);
#pragma GCC unroll 8
            for (int i = 0; i < block; i++) {
                w[i] = floats(i % 2 ? pairs[i / 2] & 0xffff0000 : pairs[i / 2] << 16);
            }
        } else {
            load_columns(reinterpret_cast<const std::conditional_t<Type == TYPE_F32, float, uint16_t> *>(p), stride, w);
        }
    }

    static KERNEL void unpack(const host &, const uint8_t * p, size_t stride, int n, tile & t, int v, prefetcher & ahead) {
#pragma GCC unroll 1
        for (int first = 0; first < n; first += block, p += bytes(block)) {
            ahead.lines(int(bytes(block) * lanes / cache_line / 2));
            floats w[block];
            read(p, stride, w);
#pragma GCC unroll 8
            for (int i = 0; i < block; i++) {
                t.weights[first + i][v] = w[i];
            }
        }
    }

    // add_steps adds S steps of n weights side by side.
    template <int C, int S> static KERNEL void add_steps(const uint8_t * p, size_t stride, int n, const input * x, floats (&totals)[C], const uint8_t * ahead) {
        constexpr int block_bytes = int(bytes(block)) * lanes;
        floats sum[S][C] = {};
#pragma GCC unroll 1
        for (int first = 0; first < n; first += block, p += bytes(block)) {
#pragma GCC unroll 2
            for (int s = 0; s < S; s++, ahead += block_bytes) {
                prefetch_bytes(ahead, 0, block_bytes, sum[s][0]);
                floats w[block];
                read(p + bytes(s * step), stride, w);
#pragma GCC unroll 8
                for (int i = 0; i < block; i++) {
                    EACH_COLUMN sum[s][c] = multiply_add(w[i], all(x[s * C + c].values[first + i]), sum[s][c]);
                }
            }
        }
#pragma GCC unroll 2
        for (int s = 0; s < S; s++) {
            EACH_COLUMN totals[c] += sum[s][c];
        }
    }

    // The sum of a step is one chain of additions, so with few columns a second step hides its latency.
    template <int C> static KERNEL void add_directly(const host &, const uint8_t * p, size_t stride, int n, const input * x, floats (&totals)[C], const uint8_t * ahead) {
        if (C <= 2 && n == direct_steps * step) {
            return add_steps<C, direct_steps>(p, stride, step, x, totals, ahead);
        }
#pragma GCC unroll 1
        for (int first = 0; first < n; first += step, x += C) {
            add_steps<C, 1>(p + bytes(first), stride, std::min(step, n - first), x, totals, ahead + lanes * bytes(first));
        }
    }
};
