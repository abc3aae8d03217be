// A libllama that passes everything on to the pinned one, which it is linked to, except for what a
// macro changes. VERSION is the version that it reports.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stddef.h>
#include <string.h>

// The header declares these with the pinned layout, under other names.
#define llama_context_default_params pinned_defaults
#define llama_init_from_model pinned_init
#include "llama.h"
#undef llama_context_default_params
#undef llama_init_from_model

#define INNER_AS(declared, name) ((__typeof__(&declared)) dlsym(RTLD_NEXT, name))
#define INNER(name) INNER_AS(name, #name)

const char * llama_version(void) { return VERSION; }

// INSERT_BEFORE names the member of llama_context_params that eight new bytes precede. LAYOUT_1 is
// that of llama.cpp 1.x, which also drops defrag_thold.
#ifdef LAYOUT_1
#define INSERT_BEFORE abort_callback
#endif
#ifdef INSERT_BEFORE
enum { head = offsetof(struct llama_context_params, INSERT_BEFORE), tail = sizeof(struct llama_context_params) - head };

typedef struct {
    _Alignas(8) char head[head];
    int32_t added[2];
    char tail[tail];
} longer_params;

longer_params llama_context_default_params(void) {
    struct llama_context_params p = INNER_AS(pinned_defaults, "llama_context_default_params")();
#ifdef LAYOUT_1
    p.defrag_thold = 0;
#endif
    longer_params longer = {0};
    memcpy(longer.head, &p, head);
    memcpy(longer.tail, (char *) &p + head, tail);
    return longer;
}

struct llama_context * llama_init_from_model(struct llama_model * model, longer_params longer) {
    struct llama_context_params p;
    memcpy(&p, longer.head, head);
    memcpy((char *) &p + head, longer.tail, tail);
    p.defrag_thold = -1;
    return INNER_AS(pinned_init, "llama_init_from_model")(model, p);
}
#endif

// Saved sequences begin with a field that the pinned release lacks.
#ifdef OTHER_STATES
static const char mark[8] = "state 5";

size_t llama_state_seq_get_size_ext(struct llama_context * ctx, llama_seq_id seq, llama_state_seq_flags flags) {
    return sizeof mark + INNER(llama_state_seq_get_size_ext)(ctx, seq, flags);
}

size_t llama_state_seq_get_data_ext(struct llama_context * ctx, uint8_t * dst, size_t size, llama_seq_id seq, llama_state_seq_flags flags) {
    if (size < sizeof mark) return 0;
    memcpy(dst, mark, sizeof mark);
    size_t written = INNER(llama_state_seq_get_data_ext)(ctx, dst + sizeof mark, size - sizeof mark, seq, flags);
    return written ? sizeof mark + written : 0;
}

size_t llama_state_seq_set_data_ext(struct llama_context * ctx, const uint8_t * src, size_t size, llama_seq_id seq, llama_state_seq_flags flags) {
    if (size < sizeof mark || memcmp(src, mark, sizeof mark) != 0) return 0;
    size_t read = INNER(llama_state_seq_set_data_ext)(ctx, src + sizeof mark, size - sizeof mark, seq, flags);
    return read ? sizeof mark + read : 0;
}
#endif

// Each token gets the logit of the next one.
#ifdef WRONG_LOGITS
float * llama_get_logits_ith(struct llama_context * ctx, int32_t i) {
    float * logits = INNER(llama_get_logits_ith)(ctx, i);
    return logits ? logits + 1 : NULL;
}
#endif

// The same, but only in a stage that is cut from the graph, whose model is opened without memory.
#ifdef WRONG_STAGES
static struct llama_model * cut;

struct llama_model * llama_model_load_from_file(const char * path, struct llama_model_params p) {
    struct llama_model * model = INNER(llama_model_load_from_file)(path, p);
    if (!p.vocab_only) cut = p.no_alloc ? model : NULL;
    return model;
}

float * llama_get_logits_ith(struct llama_context * ctx, int32_t i) {
    float * logits = INNER(llama_get_logits_ith)(ctx, i);
    return logits && INNER(llama_get_model)(ctx) == cut ? logits + 1 : logits;
}
#endif
