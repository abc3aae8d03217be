// The internal interfaces of llama.cpp that give access to the tensors and cells of a
// KV cache; its public C functions only move whole sequences through one buffer.
// TestMemoryABI compares the order of virtual functions, the layout of structs and the
// types of functions with llama.cpp's own headers.
#ifndef TANDEM_MEMORY_ABI_H
#define TANDEM_MEMORY_ABI_H

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "abi.h"

class state_writer {
public:
    virtual ~state_writer() = default;
    virtual void write(const void * src, size_t size) = 0;
    virtual void write_tensor(const ggml_tensor * tensor, size_t offset, size_t size) = 0;
    virtual size_t n_bytes() = 0;
};

// memory_view is llama_memory_i: what stands before state_write is never
// called and has no parameters here.
class memory_view {
public:
    virtual ~memory_view() = default;
    virtual void init_batch() = 0;
    virtual void init_full() = 0;
    virtual void init_update() = 0;
    virtual void get_can_shift() const = 0;
    virtual void clear() = 0;
    virtual void seq_rm() = 0;
    virtual void seq_cp() = 0;
    virtual void seq_keep() = 0;
    virtual void seq_add() = 0;
    virtual void seq_div() = 0;
    virtual void seq_pos_min() const = 0;
    virtual void seq_pos_max() const = 0;
    virtual void memory_breakdown() const = 0;
    virtual void state_write(state_writer & io, llama_seq_id seq_id, uint32_t flags) const = 0;
};

// cell_slots is llama_kv_cache::slot_info: the cell of each token, by stream.
struct cell_slots {
    uint32_t s0, s1;
    std::vector<llama_seq_id> strm;
    std::vector<std::vector<uint32_t>> idxs;
};

// cell_batch is llama_ubatch: the position and sequence of each token.
struct cell_batch {
    uint32_t b_equal_seqs, n_tokens, n_seq_tokens, n_seqs, n_seqs_unq, n_pos;
    llama_token * token;
    float * embd;
    llama_pos * pos;
    int32_t * n_seq_id;
    llama_seq_id ** seq_id;
    llama_seq_id * seq_id_unq;
    int32_t * seq_idx;
    int8_t * output;
    std::shared_ptr<void> data;
};

struct ggml_cgraph;
struct ggml_backend_sched;

// backend_view is the beginning of ggml_backend.
struct backend_view {
    void * earlier[11];
    int (*graph_compute)(ggml_backend * backend, ggml_cgraph * graph, int batch_size);
};

extern "C" {
int ggml_backend_sched_get_n_backends(ggml_backend_sched * sched);
ggml_backend * ggml_backend_sched_get_backend(ggml_backend_sched * sched, int i);
int ggml_graph_n_nodes(ggml_cgraph * graph);
ggml_tensor ** ggml_graph_nodes(ggml_cgraph * graph);
}

#ifndef TANDEM_ABI_WITHOUT_TYPES

struct llama_ubatch;

// Both classes have llama_memory_i as their only base. The linker resolves the
// functions by name and parameter types.
class llama_kv_cache {
public:
    struct slot_info;
    void apply_ubatch(const slot_info & slots, const llama_ubatch & batch);
};

class llama_kv_cache_iswa {
public:
    llama_kv_cache * get_base() const;
    llama_kv_cache * get_swa() const;
};

struct llama_context {
    ggml_backend_sched * get_sched() const;
};

#endif // TANDEM_ABI_WITHOUT_TYPES

// The tensors of a model's weights, by name.
using tensor_map = std::vector<std::pair<std::string, ggml_tensor *>>;
const tensor_map & llama_internal_get_tensor_map(const llama_model * model);

// ggml's binding of NVIDIA's management library; 0 is success.
extern "C" {
int ggml_nvml_init();
int ggml_nvml_get_device_memory(const char * uuid, size_t * free, size_t * total);
void ggml_nvml_release();
}

#endif
