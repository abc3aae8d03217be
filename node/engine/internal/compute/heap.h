// Returning the memory of unloaded models to the system. glibc keeps freed memory in the arena of
// the thread that allocated it, and each load runs on other threads, so a process would grow by a
// model's buffers for every arena. Both functions do nothing with other C libraries.
#ifndef TANDEM_HEAP_H
#define TANDEM_HEAP_H

#ifdef __cplusplus
extern "C" {
#endif

// cmp_bound_heap gives each large buffer a mapping of its own from now on.
void cmp_bound_heap(void);

// cmp_trim_heap releases the pages of small allocations that were freed, such as a vocabulary's.
void cmp_trim_heap(void);

#ifdef __cplusplus
}
#endif

#endif
