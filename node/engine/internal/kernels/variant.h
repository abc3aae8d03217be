// Compiles the kernels for the x86 instructions of TARGET, whatever the compiler's flags are,
// so that one binary uses the best that a processor has.

#define X86
#define PRAGMA(text) _Pragma(#text)
#if defined(__clang__)
#define ENABLE(features) PRAGMA(clang attribute push(__attribute__((target(features))), apply_to = function))
#else
#define ENABLE(features) PRAGMA(GCC target(features))
#endif

ENABLE(TARGET)

namespace kernels {
namespace {

#include "vector.h"

#include "attention.h"
#include "panel.h"
#include "quantised.h"
#include "recurrent.h"
#include "unquantised.h"

// AVX-512 has no sign instruction. Without VNNI, one column of signed weights therefore takes as
// many cycles as with AVX2, at a lower clock.
template <typename F> constexpr format of = format_for<quantised<F>, lanes == 16 && !VNNI && F::top == any_byte ? &avx2 : nullptr>;

constexpr format all_formats[] = {
    of<q4_0>, of<q5_0>, of<q8_0>, of<iq4_nl>, of<mxfp4>, of<q2_k>, of<q3_k>, of<q4_k>, of<q5_k>, of<q6_k>, of<iq4_xs>, of<iq3_xxs>, of<iq3_s>,
    format_for<unquantised<TYPE_F32>>, format_for<unquantised<TYPE_F16>>, format_for<unquantised<TYPE_BF16>>,
};

} // namespace

const variant VARIANT{NAME, {std::begin(all_formats), std::end(all_formats)}, &attention::kernel,
                      &recurrent::delta::kernel, &recurrent::convolution::kernel, &recurrent::concat::kernel, &recurrent::states::kernel};

} // namespace kernels

#if defined(__clang__)
#pragma clang attribute pop
#endif
