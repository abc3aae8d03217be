#include "tap.h"

#include <string.h>

enum { type_f32 = 0 };

// The leading fields of ggml_type_traits.
typedef struct {
    const char * name;
    int64_t block, interleave;
    size_t block_bytes;
    bool quantized;
    void (*to_float)(const void *, float *, int64_t);
} traits;

typedef void (*transfer)(void * tensor, void * data, size_t offset, size_t size);

// move transfers the rows of one micro-batch, and advances done by their number.
static void move(tap * t, uintptr_t function, void * tensor, const float * rows, size_t width, size_t * done) {
    size_t bytes = ((size_t (*)(void *)) t->lib.nbytes)(tensor), row = width * sizeof(float);
    if (bytes % row != 0 || bytes / row > t->rows - *done) {
        t->overrun = true;
        return;
    }
    ((transfer) function)(tensor, (void *) (rows + *done * width), 0, bytes);
    *done += bytes / row;
}

bool tap_eval(void * tensor, bool ask, void * user_data) {
    tap * t = user_data;
    const char * name = ((const char * (*)(void *)) t->lib.name)(tensor);
    bool input = t->in && strcmp(name, "inp_embd") == 0;
    bool output = t->out && strcmp(name, t->layer) == 0;
    bool head = t->tags && strcmp(name, "result_output") == 0;
    if (ask) {
        return input || output || head;
    }
    if (input) {
        move(t, t->lib.set, tensor, t->in, t->width, &t->injected);
    } else if (output) {
        move(t, t->lib.get, tensor, t->out, t->width, &t->read);
        return t->tags != NULL;
    } else if (head) {
        // llama.cpp maps logits back to batch entries, so row numbers written in their place
        // reveal how it reordered the batch.
        for (size_t i = t->tagged; i < t->read; i++) {
            t->tags[i * t->logits] = (float) i;
        }
        move(t, t->lib.set, tensor, t->tags, t->logits, &t->tagged);
    }
    return true;
}

int32_t tap_row(const tap * t, uintptr_t context, int32_t entry) {
    const float * tag = ((const float * (*)(uintptr_t, int32_t)) t->lib.logits)(context, entry);
    return tag && *tag >= 0 && *tag < (float) t->tagged ? (int32_t) *tag : -1;
}

static const traits * traits_of(const tap * t, int32_t type) { return ((const traits * (*)(int32_t)) t->lib.traits)(type); }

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
