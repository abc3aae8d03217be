// The thread that computes.
#ifndef TANDEM_COMPUTE_THREAD_H
#define TANDEM_COMPUTE_THREAD_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

// cmp_timing is how long a task took, and how much of that its thread ran. They are equal
// where the latter is unknown or the thread waited for the disk.
typedef struct { int64_t wall_ns, cpu_ns; } cmp_timing;

typedef struct cmp_thread cmp_thread;

cmp_thread * cmp_new(void);
// cmp_loop runs tasks until cmp_stop, and writes one byte to done after each.
void cmp_loop(cmp_thread * t, uintptr_t done);
// cmp_start must not be called again before that byte was read.
void cmp_start(cmp_thread * t, void (*task)(void *), uintptr_t argument);
cmp_timing cmp_last(cmp_thread * t);
void cmp_stop(cmp_thread * t);
void cmp_free(cmp_thread * t);

#ifdef __cplusplus
}
#endif

#endif
