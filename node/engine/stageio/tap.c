#include <string.h>

#include "tensor.h"

// The leading fields of ggml_type_traits.
typedef struct {
    const char * name;
    int64_t block, interleave;
    size_t block_bytes;
    bool quantized;
    void (*to_float)(const void *, float *, int64_t);
} traits;

static bool is_lookup(const tensor * x) {
    return x->src[0] && x->src[1] && x->src[1]->type == type_i32 && strcmp(x->src[0]->name, "token_embd.weight") == 0;
}

// move transfers the rows of a micro-batch, with one call per run of consecutive batch entries.
static void move(const tap * t, uintptr_t function, tensor * x, float * rows, const int32_t * entries, size_t n) {
    for (size_t from = 0, to = 1; to <= n; to++) {
        if (to == n || entries[to] != entries[to - 1] + 1) {
            ((transfer) function)(x, rows + (size_t) entries[from] * t->width, from * x->nb[1], (to - from) * x->nb[1]);
            from = to;
        }
    }
}

static bool write_input(tap * t, tensor * x) {
    size_t n = t->written - t->micro_batch;
    if (!has_rows(t, x, n)) {
        return false;
    }
    move(t, t->set, x, t->in, t->order + t->micro_batch, n);
    t->unwritten = false;
    return true;
}

// start_micro_batch learns from the lookup which batch entries it has.
static bool start_micro_batch(tap * t, tensor * x) {
    size_t n = (size_t) x->ne[1];
    if (t->unwritten || n > t->rows - t->written) {
        return false;
    }
    int32_t * entries = t->order + t->written;
    ((transfer) t->get)(x->src[1], entries, 0, n * sizeof *entries);
    for (size_t i = 0; i < n; i++) {
        int32_t seq = entries[i];
        if (seq < 0 || seq >= TAP_SEQUENCES || t->pending[seq] < 0) {
            return false;
        }
        entries[i] = t->pending[seq];
        t->pending[seq] = t->next[entries[i]];
    }
    t->micro_batch = t->written;
    t->micro_batches++;
    t->written += n;
    t->unwritten = true;
    return t->input[0] || write_input(t, x);
}

static bool read_output(tap * t, tensor * x) {
    size_t n = t->written - t->read;
    if (!has_rows(t, x, n)) {
        return false;
    }
    move(t, t->get, x, t->out, t->order + t->read, n);
    t->read += n;
    return true;
}

bool tap_eval(void * node, bool ask, void * user_data) {
    tap * t = user_data;
    tensor * x = node;
    bool active = t->rows > 0 && (x->flags & t->computed) == t->computed, lookup = active && is_lookup(x);
    bool input = lookup || (active && t->unwritten && strcmp(x->name, t->input) == 0);
    if (ask && active && t->query_scale != 0 && x->op == t->op.scale && strstr(x->src[0]->name, "Qcur")) {
        memcpy(x->op_params, &t->query_scale, sizeof t->query_scale); // it has not been computed yet
        t->queries++;
    }
    if (active && t->port && !input) {
        if (ask) {
            return !t->failed && rank_wants(t, x);
        }
        t->failed |= !rank_take(t, x);
        return !t->failed;
    }
    if (ask) {
        return input || (t->out && (strcmp(x->name, t->layer[0]) == 0 || strcmp(x->name, t->layer[1]) == 0));
    }
    t->failed |= !(lookup ? start_micro_batch(t, x) : input ? write_input(t, x) : read_output(t, x));
    return input; // false skips the output head
}

bool tap_learn_ops(tap * t, uintptr_t op_name) {
    enum { ops_known = 64 }; // ggml has more, and those wanted are among its first
    const char * names[] = {"ADD", "ADD_ID", "MUL", "MUL_MAT", "MUL_MAT_ID", "SCALE"};
    int32_t * numbers[] = {&t->op.add, &t->op.add_id, &t->op.mul, &t->op.mul_mat, &t->op.mul_mat_id, &t->op.scale};
    size_t found = 0, wanted = sizeof names / sizeof *names;
    for (int32_t op = 0; op < ops_known; op++) {
        for (size_t i = 0; i < wanted; i++) {
            if (strcmp(((const char * (*)(int32_t)) op_name)(op), names[i]) == 0) {
                *numbers[i] = op;
                found++;
            }
        }
    }
    return found == wanted;
}

static const traits * traits_of(const tap * t, int32_t type) { return ((const traits * (*)(int32_t)) t->traits)(type); }

size_t tap_row_bytes(const tap * t, int32_t type) {
    const traits * k = traits_of(t, type);
    if ((type != type_f32 && !k->to_float) || k->block <= 0 || t->width % (size_t) k->block != 0) {
        return 0;
    }
    return t->width / (size_t) k->block * k->block_bytes;
}

void tap_to_float(const tap * t, int32_t type, const void * row, float * out) {
    if (type == type_f32) {
        memcpy(out, row, t->width * sizeof(float));
    } else {
        traits_of(t, type)->to_float(row, out, (int64_t) t->width);
    }
}
