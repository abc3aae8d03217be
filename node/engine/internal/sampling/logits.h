// Arithmetic over rows of logits, and the random numbers of the draws.
#ifndef TANDEM_SAMPLING_LOGITS_H
#define TANDEM_SAMPLING_LOGITS_H

#include <algorithm>
#include <cmath>
#include <cstddef>
#include <cstdint>
#include <cstring>
#include <limits>
#include <vector>

namespace sampling {

struct candidate {
    int32_t token;
    float logit;
};

constexpr float minus_infinity = -std::numeric_limits<float>::infinity();

// Exponents are cut off here: 2^n for the n of this one has no normal number, and
// exp_negative makes 0 of it.
constexpr float exponent_min = -88.0f;

// exp_reduced is e^x / 2^n, to about 2e-7 of it; n is x / ln 2 as a whole number.
template <typename F> inline F exp_reduced(F x, F n) {
    F r = x - n * 0.693359375f;
    r = r + n * 2.12194440e-4f;
    F p = r * 1.9875691500e-4f + 1.3981999507e-3f;
    p = p * r + 8.3334519073e-3f;
    p = p * r + 4.1665795894e-2f;
    p = p * r + 1.6666665459e-1f;
    p = p * r + 5.0000001201e-1f;
    return p * r * r + r + 1.0f;
}

// exp_negative is e^x for exponent_min <= x <= 0. It has no branches and no calls, for the
// vectoriser.
inline float exp_negative(float x) {
    constexpr float round = 12582912.0f; // 1.5 * 2^23
    float n = (x * 1.44269504f + round) - round;
    int32_t bits = (int32_t(n) + 127) << 23;
    float scale;
    std::memcpy(&scale, &bits, sizeof scale);
    return exp_reduced(x, n) * scale;
}

// likelier orders candidates: by logit, then by token, so that equal logits have
// one order on every machine.
inline bool likelier(const candidate & a, const candidate & b) {
    return a.logit > b.logit || (a.logit == b.logit && a.token < b.token);
}

// Sums of a row run in this many lanes, which lets the compiler use vectors
// although it must not reorder floating point.
constexpr size_t lanes = 32;

// max_value is -inf for an empty or NaN row.
inline float max_value(const float * x, size_t n) {
    float m[lanes];
    std::fill(m, m + lanes, minus_infinity);
    size_t i = 0;
    for (; i + lanes <= n; i += lanes) {
        for (size_t j = 0; j < lanes; j++) {
            m[j] = x[i + j] > m[j] ? x[i + j] : m[j];
        }
    }
    float best = minus_infinity;
    for (float v : m) {
        best = v > best ? v : best;
    }
    for (; i < n; i++) {
        best = x[i] > best ? x[i] : best;
    }
    return best;
}

// argmax is the first token with the highest logit, -1 if that is not finite.
inline int32_t argmax(const float * x, int32_t n) {
    float best = max_value(x, size_t(n));
    return std::isfinite(best) ? int32_t(std::find(x, x + n, best) - x) : -1;
}

// select_top puts the k likeliest tokens into out, likeliest first, without
// those of logit -inf.
void select_top(const float * x, int32_t n, size_t k, std::vector<candidate> & out);

// weigh sets w[i] = exp((x[i] - top) / temperature) and returns the sum.
double weigh(const float * x, int32_t n, float top, float temperature, float * w);

// draw_row picks an index by its weight; u is in [0, 1) and sum what weigh
// returned.
int32_t draw_row(const float * w, int32_t n, double sum, double u);

} // namespace sampling

#endif
