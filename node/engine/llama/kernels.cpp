// Lends the embedded ggml's functions to packages kernels and compute.

#include <cstring>
#include <vector>

#include "bridge_internal.h"

// Only their addresses are taken. Those packages know their types.
#define GGML_FUNCTIONS(F) \
    F(ggml_barrier) F(ggml_init) F(ggml_free) F(ggml_new_tensor_4d) F(ggml_new_graph_custom) F(ggml_build_forward_expand) \
    F(ggml_graph_compute_with_ctx) F(ggml_mul_mat) F(ggml_mul_mat_id) F(ggml_flash_attn_ext) \
    F(ggml_backend_cpu_buffer_from_ptr) F(ggml_backend_buffer_get_usage) F(ggml_backend_buffer_clear)

#define DECLARE(name) extern "C" void name();
GGML_FUNCTIONS(DECLARE)

std::vector<ggml_backend_buffer_type_t> & ggml_backend_cpu_get_extra_buffer_types();

extern "C" uintptr_t td_ggml_function(const char * wanted) {
#define MATCH(name) \
    if (std::strcmp(wanted, #name) == 0) { \
        return reinterpret_cast<uintptr_t>(name); \
    }
    GGML_FUNCTIONS(MATCH)
    MATCH(ggml_get_type_traits)
    MATCH(ggml_backend_cpu_buffer_type)
    MATCH(ggml_backend_buffer_get_type)
    MATCH(ggml_backend_buffer_free)
    return 0;
}

extern "C" uintptr_t td_ggml_hook(void) {
    // Loads get the list of buffer types as it is when it is first asked for, so the kernels'
    // type, which holds no weights, must come later.
    for (size_t i = 0; i < ggml_backend_dev_count(); i++) {
        ggml_backend_dev_t device = ggml_backend_dev_get(i);
        if (void * f = ggml_backend_reg_get_proc_address(ggml_backend_dev_backend_reg(device), "ggml_backend_dev_get_extra_bufts")) {
            reinterpret_cast<ggml_backend_buffer_type_t * (*)(ggml_backend_dev_t)>(f)(device);
        }
    }
    return reinterpret_cast<uintptr_t>(ggml_backend_cpu_get_extra_buffer_types);
}
