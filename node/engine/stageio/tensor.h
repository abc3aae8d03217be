// What the callbacks know of ggml, in both engines.
#ifndef TANDEM_STAGEIO_TENSOR_H
#define TANDEM_STAGEIO_TENSOR_H

#include "tap.h"

enum { type_f32 = 0, type_i32 = 26 };

// The leading fields of ggml_tensor.
typedef struct tensor {
    int32_t type;
    void * buffer;
    int64_t ne[4];
    size_t nb[4];
    int32_t op, op_params[16], flags;
    struct tensor * src[10];
    struct tensor * view_src;
    size_t view_offs;
    void * data;
    char name[64];
} tensor;

typedef void (*transfer)(tensor *, void * data, size_t offset, size_t size);

// has_rows reports whether x is n adjacent rows of activations.
static inline bool has_rows(const tap * t, const tensor * x, size_t n) {
    return x->type == type_f32 && (size_t) x->ne[0] == t->width && (size_t) (x->ne[1] * x->ne[2]) == n && x->ne[3] == 1 &&
           x->nb[1] == t->width * sizeof(float) && (x->ne[2] == 1 || x->nb[2] == (size_t) x->ne[1] * x->nb[1]);
}

// rank_wants is asked for every node of a rank's graph, in order. rank_take gets those that it
// wants once they are computed, and returns false after a failure.
bool rank_wants(tap * t, tensor * x);
bool rank_take(tap * t, tensor * x);

#endif
