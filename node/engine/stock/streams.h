// Access to the ggml backends of a llama.cpp context, which its API does not return. A GPU's
// backend is a stream of work. The functions rely on two places in the function tables that
// backend plugins fill in, which st_streams_init verifies.
#ifndef TANDEM_STOCK_STREAMS_H
#define TANDEM_STOCK_STREAMS_H

#include "abi.h"

enum { ST_STREAMS_MAX = 32 };

// Addresses of ggml's functions.
typedef struct { uintptr_t dev_init, synchronize, get, get_async, set; } st_streams_api;

bool st_streams_init(st_streams_api api);

// st_watch_device lets st_capture see the backends of a device. It is called once for each.
bool st_watch_device(uintptr_t device);

typedef struct {
    size_t count;
    uintptr_t backends[ST_STREAMS_MAX];
} st_streams;

// st_capture notes the backends that the calling thread creates, until st_captured returns them.
void st_capture(void);
st_streams st_captured(void);

// While skip is set, the calling thread does not wait for captured backends.
void st_skip_waits(bool skip);

// ggml waits for a backend after each part of a graph that an evaluation callback has seen.
// st_eval calls such a callback, and with overlap skips that wait. The callback must then use
// st_eval_get and st_eval_set, and the floats that it reads arrive when the graph is complete.
typedef struct {
    uintptr_t callback, data;
    bool overlap;
} st_evaluation;

bool st_eval(void * node, bool ask, void * evaluation);
void st_eval_get(st_ggml_tensor * tensor, void * data, size_t offset, size_t size);
void st_eval_set(st_ggml_tensor * tensor, void * data, size_t offset, size_t size);

#endif
