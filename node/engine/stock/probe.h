// Calls that find out what a build of llama.cpp is. A parameter named function is the address of
// the llama.cpp function to call.
#ifndef TANDEM_STOCK_PROBE_H
#define TANDEM_STOCK_PROBE_H

#include "abi.h"

#ifdef __cplusplus
extern "C" {
#endif

enum { ST_ROOM_BYTES = 4096 };

// st_call_into makes a function without parameters return its struct in room, which has ST_ROOM_BYTES.
// Bytes beyond the struct stay as they are.
void st_call_into(uintptr_t function, void * room);

// st_new_ggml is ggml_init, for a context that holds no tensor data.
uintptr_t st_new_ggml(uintptr_t function, size_t bytes);

// st_read_gguf is gguf_init_from_buffer, for the header alone.
uintptr_t st_read_gguf(uintptr_t function, const void * data, size_t bytes);

typedef struct { size_t cache, compute; } st_buffers;

// st_sum_buffers adds up llama_get_memory_breakdown.
st_buffers st_sum_buffers(uintptr_t function, uintptr_t ctx);

#ifdef __cplusplus
}
#endif

#endif
