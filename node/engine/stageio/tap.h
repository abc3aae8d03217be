#ifndef TANDEM_TAP_H
#define TANDEM_TAP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { TAP_SEQUENCES = 256 };

// The numbers of ggml's operations, which differ between releases.
typedef struct {
    int32_t add, add_id, mul, mul_mat, mul_mat_id, scale;
} tap_ops;

typedef struct {
    tap_ops op;
    uintptr_t get, set, traits; // see Library
    int32_t computed;
    char layer[2][32];          // names of the last layer's output
    char input[32];             // name of the node that takes the input; "": the lookup of the embeddings
    float query_scale;
    size_t width;               // values of a row

    // The current step; rows is 0 between steps.
    size_t rows;
    float * in;
    float * out;                    // NULL on the last stage
    int32_t pending[TAP_SEQUENCES]; // each sequence's next batch entry, or -1
    const int32_t * next;           // for each entry, the following one of its sequence, or -1
    int32_t * order;                // batch entries in the order of computation
    size_t written, read;           // rows of in and out so far
    size_t micro_batch;             // where the current one starts in order
    size_t queries;                 // how often query_scale was applied
    bool unwritten;                 // the micro-batch's input has yet to be written
    bool failed;

    // Of a rank.
    bool experts, shared_expert;
    size_t experts_used;
    char routing[32]; // the name of a router's final weights, without the layer
    bool routing_known;
    uintptr_t port; // a handle; 0 between steps, and in a pipeline
    float * values; // room for all rows and their routes
    void * router_input, * router_ids;
    size_t micro_batches, sums, routes; // so far
} tap;

bool tap_eval(void * node, bool ask, void * user_data);
// tap_learn_ops sets op, given ggml_op_name, and reports whether it has found all of them.
bool tap_learn_ops(tap * t, uintptr_t op_name);
// tap_row_bytes is the size of a stored row, or 0 if the type cannot be converted.
size_t tap_row_bytes(const tap * t, int32_t type);
void tap_to_float(const tap * t, int32_t type, const void * row, float * out);

#endif
