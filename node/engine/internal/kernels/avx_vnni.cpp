// The kernels for AVX-VNNI.

#include "internal.h"

#if defined(WITH_AVX_VNNI)

#define TARGET "avx2,fma,f16c,avxvnni"
#define VARIANT avx_vnni
#define NAME "AVX-VNNI"
#define LANES 8
#define VNNI 1
#define DOT4 _mm256_dpbusd_avx_epi32
#include "variant.h"

#endif
