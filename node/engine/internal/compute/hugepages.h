// Transparent huge pages for what the CPU reads in every step. Decode streams through more
// memory than the TLB covers, and a miss is especially slow in a virtual machine.
// They are best effort, and do nothing where huge pages are disabled.
#ifndef TANDEM_HUGEPAGES_H
#define TANDEM_HUGEPAGES_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct { uintptr_t begin, end; } cmp_range;

// cmp_huge_weights applies to mapped weights. They stay in the page cache, shared and evictable.
void cmp_huge_weights(const cmp_range * tensors, size_t n);

#ifdef __cplusplus
}
#endif

#endif
