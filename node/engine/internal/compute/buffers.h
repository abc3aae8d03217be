// ggml's CPU buffers as mappings that take memory only where they are written. ggml itself clears a
// KV cache when it creates it, which would touch every page. Only Linux has this.
#ifndef TANDEM_BUFFERS_H
#define TANDEM_BUFFERS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

// cmp_ggml has the addresses of functions of one build of ggml.
typedef struct {
    uintptr_t cpu_buffer_type, cpu_buffer_from_ptr, buffer_get_type, buffer_get_usage, buffer_clear, buffer_free;
} cmp_ggml;

// cmp_map_buffers applies to the large CPU buffers that this ggml allocates from now on, and reports
// whether it works. It is called once for each engine.
bool cmp_map_buffers(cmp_ggml ggml);

// cmp_own_buffers assigns the buffers that this thread allocates from now on to owner; NULL: nobody.
void cmp_own_buffers(void * owner);

// cmp_discard_compute returns the pages of an owner's compute buffers. None of them may be in use.
void cmp_discard_compute(void * owner);

// cmp_is_mapped reports whether an address lies in such a buffer.
bool cmp_is_mapped(uintptr_t address);

// Between these two calls, the buffers of n types that this thread allocates are deferred: they report their
// type, but are untouched host memory. This works on every system. False: ggml's buffers have another layout.
bool cmp_begin_deferring(cmp_ggml ggml, const uintptr_t * types, size_t n);
void cmp_end_deferring(void);

bool cmp_is_deferred(uintptr_t buffer);

#ifdef __cplusplus
}
#endif

#endif
