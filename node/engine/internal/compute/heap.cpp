#include "heap.h"

#include <cstdlib> // defines __GLIBC__

#if defined(__GLIBC__)

#include <malloc.h>

namespace {

// One huge page, so that MADV_HUGEPAGE ends with the buffer that asked for it. By default, glibc
// raises the first threshold up to 32 MiB, and the second to twice that.
constexpr int mapped_from = 2 << 20;
constexpr int trimmed_from = 2 * mapped_from;

// Each arena keeps up to trimmed_from at its top, which malloc_trim releases only in the main one.
// By default, glibc makes up to eight arenas per core.
constexpr int arenas_max = 4;

// This must precede Go's threads, each of which takes an arena when it starts.
__attribute__((constructor)) void limit_arenas() {
    if (std::getenv("MALLOC_ARENA_MAX") == nullptr) {
        mallopt(M_ARENA_MAX, arenas_max);
    }
}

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
