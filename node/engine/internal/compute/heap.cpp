#include "heap.h"

#include <cstdlib> // defines __GLIBC__

#if defined(__GLIBC__)

#include <malloc.h>

namespace {

// One huge page, so that MADV_HUGEPAGE ends with the buffer that asked for it. By default, glibc
// raises the first threshold up to 32 MiB, and the second to twice that.
constexpr int mapped_from = 2 << 20;
constexpr int trimmed_from = 2 * mapped_from;

} // namespace

void cmp_bound_heap() {
    mallopt(M_MMAP_THRESHOLD, mapped_from);
    mallopt(M_TRIM_THRESHOLD, trimmed_from);
}

void cmp_trim_heap() { malloc_trim(0); }

#else

void cmp_bound_heap() {}
void cmp_trim_heap() {}

#endif
