// The kernels for AVX-512 without VNNI, as on Skylake servers.

#include "internal.h"

#if defined(__x86_64__)

#define TARGET "avx2,fma,f16c,avx512f,avx512bw,avx512dq,avx512vl"
#define VARIANT avx512
#define NAME "AVX-512"
#define LANES 16
#define VNNI 0
#include "variant.h"

#endif
