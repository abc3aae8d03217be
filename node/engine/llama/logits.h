// The arithmetic that kernels and the benchmark share with the sampler.
#ifndef TANDEM_LOGITS_H
#define TANDEM_LOGITS_H

#include "../internal/sampling/logits.h"
#include "bridge_internal.h"

using sampling::argmax;
using sampling::exp_reduced;
using sampling::exponent_min;
using sampling::minus_infinity;

#endif
