// Custom operations of ggml that carry tensors into and out of a stage, once for each micro-batch.
#ifndef TANDEM_STOCK_CHANNEL_H
#define TANDEM_STOCK_CHANNEL_H

#include "abi.h"

// st_channel is the user data of these operations. It holds the tensors of one step, back to back.
typedef struct {
    uintptr_t data;
    size_t size, used;
    uint64_t digest; // of what both ends must agree on
    bool overflowed;
    bool invents; // st_receive makes up values, which depend on seed
    uint32_t seed;
} st_channel;

// st_send appends the node's source, st_receive fills the node, and st_digest adds its source to the digest.
void st_send(st_ggml_tensor * node, int thread, int threads, void * channel);
void st_receive(st_ggml_tensor * node, int thread, int threads, void * channel);
void st_digest(st_ggml_tensor * node, int thread, int threads, void * channel);

// st_expand calls ggml_build_forward_expand for each of n tensors.
void st_expand(uintptr_t function, uintptr_t graph, const uintptr_t * tensors, size_t n);

#endif
