#include <stdio.h>
#include <unistd.h>

// A feature macro is 1 if the compiler may use the feature; otherwise it expands to its name.
#define TEXT(x) #x
#define NEED(macro, name, present) \
    if (TEXT(macro)[0] == '1' && !(present)) \
        fprintf(stderr, missing++ ? ", %s" : "tandem: this build needs CPU features that this machine lacks: %s", name)

#if defined(__x86_64__)
#include <cpuid.h>

// The check itself must run on every CPU.
__attribute__((constructor(101), target("arch=x86-64,no-sse3,no-bmi,no-bmi2"))) static void check_cpu(void) {
    unsigned leaves, unused1, unused2, unused3, c1, c81, b7 = 0, c7 = 0, d7 = 0, a71 = 0, xcr0 = 0;
    __cpuid(0, leaves, unused1, unused2, unused3);
    __cpuid(1, unused1, unused2, c1, unused3);
    __cpuid(0x80000001, unused1, unused2, c81, unused3);
    if (leaves >= 7) {
        __cpuid_count(7, 0, unused1, b7, c7, d7);
        __cpuid_count(7, 1, a71, unused1, unused2, unused3);
    }
    if (c1 & bit_OSXSAVE) {
        __asm__ volatile("xgetbv" : "=a"(xcr0), "=d"(unused1) : "c"(0));
    }
#ifdef __APPLE__
    xcr0 |= 0xe0; // macOS enables the AVX-512 registers on first use
#endif
    int missing = 0, avx = (c1 & bit_AVX) && (xcr0 & 6) == 6;
    NEED(__SSSE3__, "SSSE3", c1 & bit_SSSE3);
    NEED(__SSE4_2__, "SSE4.2", c1 & bit_SSE4_2);
    NEED(__POPCNT__, "POPCNT", c1 & bit_POPCNT);
    NEED(__AVX__, "AVX", avx);
    NEED(__AVX2__, "AVX2", b7 & bit_AVX2);
    NEED(__FMA__, "FMA", c1 & bit_FMA);
    NEED(__F16C__, "F16C", c1 & bit_F16C);
    NEED(__MOVBE__, "MOVBE", c1 & bit_MOVBE);
    NEED(__BMI2__, "BMI2", b7 & bit_BMI2);
    NEED(__LZCNT__, "LZCNT", c81 >> 5 & 1);
    NEED(__XOP__, "XOP", c81 >> 11 & 1);
    NEED(__AVXVNNI__, "AVX-VNNI", a71 >> 4 & 1);
    NEED(__AVX512F__, "AVX-512", (b7 & bit_AVX512F) && (xcr0 & 0xe0) == 0xe0);
    NEED(__AVX512BW__, "AVX-512 BW", b7 & bit_AVX512BW);
    NEED(__AVX512VBMI__, "AVX-512 VBMI", c7 >> 1 & 1);
    NEED(__AVX512VBMI2__, "AVX-512 VBMI2", c7 >> 6 & 1);
    NEED(__AVX512VNNI__, "AVX-512 VNNI", c7 >> 11 & 1);
    NEED(__AVX512BF16__, "AVX-512 BF16", a71 >> 5 & 1);
    NEED(__AVX512FP16__, "AVX-512 FP16", d7 >> 23 & 1);
    if (missing) {
        fprintf(stderr, "\ntandem: run `make build` on this machine, or `make build ARCH=%s` on another; in a virtual machine, set the CPU type to host\n",
                avx && (b7 & bit_AVX2) ? "x86-64-v3" : c1 & bit_SSE4_2 ? "x86-64-v2" : "x86-64");
        _exit(2);
    }
}

#elif defined(__aarch64__) && defined(__linux__)
#include <sys/auxv.h>

// Bits are those of Linux's arch/arm64/include/uapi/asm/hwcap.h.
__attribute__((constructor(101))) static void check_cpu(void) {
    unsigned long caps = getauxval(AT_HWCAP), caps2 = getauxval(AT_HWCAP2);
    int missing = 0;
    NEED(__ARM_FEATURE_ATOMICS, "atomics", caps >> 8 & 1);
    NEED(__ARM_FEATURE_FP16_VECTOR_ARITHMETIC, "fp16", caps >> 10 & 1);
    NEED(__ARM_FEATURE_DOTPROD, "dotprod", caps >> 20 & 1);
    NEED(__ARM_FEATURE_SVE, "SVE", caps >> 22 & 1);
    NEED(__ARM_FEATURE_SVE2, "SVE2", caps2 >> 1 & 1);
    NEED(__ARM_FEATURE_MATMUL_INT8, "i8mm", caps2 >> 13 & 1);
    if (missing) {
        fputs("\ntandem: run `make build` on this machine, or `make build ARCH=armv8-a` on another arm64 machine\n", stderr);
        _exit(2);
    }
}
#endif
