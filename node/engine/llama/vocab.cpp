#include <map>

#include "bridge_internal.h"

namespace {

// In these two, a failed assertion becomes an exception, which package vocab catches.

int32_t tokenize(const llama_vocab * v, const char * text, int32_t len, int32_t * tokens, int32_t n, bool add_special, bool special) {
    log_capture log;
    return llama_tokenize(v, text, len, tokens, n, add_special, special);
}

int32_t piece(const llama_vocab * v, int32_t token, char * buf, int32_t n, int32_t strip, bool special) {
    log_capture log;
    return llama_token_to_piece(v, token, buf, n, strip, special);
}

} // namespace

extern "C" uintptr_t td_vocab(td_model * m) { return uintptr_t(m->vocab); }

extern "C" uintptr_t td_vocab_symbol(const char * name) {
#define GETTER(f) {"llama_vocab_" #f, uintptr_t(&llama_vocab_##f)}
    static const std::map<std::string, uintptr_t> symbols = {
        {"llama_tokenize", uintptr_t(&tokenize)}, {"llama_token_to_piece", uintptr_t(&piece)},
        GETTER(type), GETTER(n_tokens), GETTER(get_attr), GETTER(is_eog),
        GETTER(bos), GETTER(eos), GETTER(sep), GETTER(fim_pre), GETTER(fim_suf), GETTER(fim_mid),
        GETTER(get_add_bos), GETTER(get_add_eos), GETTER(get_add_sep),
    };
#undef GETTER
    auto found = symbols.find(name);
    return found == symbols.end() ? 0 : found->second;
}

extern "C" void td_vocab_metadata(td_model * m, const char * key, char * buf, size_t n) {
    llama_model_meta_val_str(m->tokenizer ? m->tokenizer : m->model, key, buf, n);
}
