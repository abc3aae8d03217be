// The kernels for AVX-512 VNNI.

#include "internal.h"

#if defined(__x86_64__)

#define TARGET "avx2,fma,f16c,avx512f,avx512bw,avx512dq,avx512vl,avx512vnni"
#define VARIANT avx512_vnni
#define NAME "AVX-512 VNNI"
#define LANES 16
#define VNNI 1
#define DOT4 _mm512_dpbusd_epi32
#include "variant.h"

#endif
