// Finds the tensors of the KV cache, once per model.

#include <algorithm>
#include <cstring>

#include "bridge_internal.h"
#include "memory_abi.h"

namespace {

memory_view & view(const td_model & m) { return *reinterpret_cast<memory_view *>(m.memory); }

// The state of one sequence, as written, for each cache of the model (one,
// or two where some layers have a sliding window):
//
//   u32 streams, then for each stream
//     u32 cells; nothing more of a stream that has none
//     cells × { i32 position, u32 1, i32 sequence }
//     u32 transposed, u32 layers
//     layers × { i32 type, u64 row bytes, rows }   K
//     layers × { i32 type, u64 row bytes, rows }   V
//
// A sequence has a stream of its own, so that its rows lie in the order of its
// positions from 0 on. Everything else is refused, never guessed.

// span is a range of rows in a tensor of the cache.
struct span {
    ggml_tensor * tensor;
    size_t row;
};

// layout_writer takes the state of a sequence apart without copying a row: spans[i]
// is where K or V of a layer begins, in the order of the state.
class layout_writer : public state_writer {
public:
    std::vector<span> spans;
    std::vector<int32_t> types;
    uint32_t streams = 0;
    std::vector<uint32_t> layers; // of each cache

    explicit layout_writer(int32_t positions) : positions_(uint32_t(positions)) {}

    void write(const void * src, size_t size) override {
        switch (next_) {
        case at_streams:
            need(size == 4);
            streams = left_ = number(src);
            need(left_ > 0);
            seen_ = false;
            next_ = at_cells;
            return;
        case at_cells:
            need(size == 4);
            cells_ = number(src);
            left_--;
            if (cells_ == 0) {
                end_stream();
                return;
            }
            need(!seen_ && cells_ == positions_);
            seen_ = true;
            cell_ = 0;
            next_ = at_position;
            return;
        case at_position:
            need(size == 4 && number(src) == cell_);
            next_ = at_count;
            return;
        case at_count:
            need(size == 4 && number(src) == 1);
            next_ = at_sequence;
            return;
        case at_sequence:
            next_ = ++cell_ < cells_ ? at_position : at_transposed;
            return;
        case at_transposed:
            need(size == 4 && number(src) == 0);
            next_ = at_layers;
            return;
        case at_layers:
            need(size == 4);
            layers.push_back(number(src));
            tensors_ = 2 * layers.back();
            next_ = at_type;
            if (tensors_ == 0) {
                end_stream();
            }
            return;
        case at_type:
            need(size == 4);
            types.push_back(int32_t(number(src)));
            next_ = at_row;
            return;
        case at_row:
            need(size == 8);
            std::memcpy(&row_, src, 8);
            next_ = at_rows;
            return;
        case at_rows:
            need(false);
        }
    }

    void write_tensor(const ggml_tensor * tensor, size_t offset, size_t size) override {
        need(next_ == at_rows && offset == 0 && size == row_ * cells_);
        spans.push_back({const_cast<ggml_tensor *>(tensor), row_}); // the cache's, which is not const
        if (--tensors_ > 0) {
            next_ = at_type;
        } else {
            end_stream();
        }
    }

    size_t n_bytes() override { return 0; }

    void finish() const { need(next_ == at_streams && !spans.empty()); }

private:
    enum { at_streams, at_cells, at_position, at_count, at_sequence, at_transposed, at_layers, at_type, at_row, at_rows } next_ = at_streams;
    uint32_t positions_, left_ = 0, cells_ = 0, cell_ = 0, tensors_ = 0;
    uint64_t row_ = 0;
    bool seen_ = false;

    static uint32_t number(const void * src) {
        uint32_t v;
        std::memcpy(&v, src, 4);
        return v;
    }

    static void need(bool ok) {
        if (!ok) {
            throw std::runtime_error("the rows of the sequence do not lie in the order of their positions");
        }
    }

    void end_stream() {
        if (left_ > 0) {
            next_ = at_cells;
            return;
        }
        need(seen_);
        next_ = at_streams;
    }
};

} // namespace

void describe_kv(td_model & m, uint32_t block) {
    m.kv = {};
    layout_writer w(llama_memory_seq_pos_max(m.memory, 0) + 1);
    view(m).state_write(w, 0, 0);
    w.finish();
    std::vector<llama_kv_cache *> caches{reinterpret_cast<llama_kv_cache *>(m.memory)};
    if (w.layers.size() == 2) {
        auto * both = reinterpret_cast<llama_kv_cache_iswa *>(m.memory);
        caches = {both->get_base(), both->get_swa()};
    }
    size_t base = 0; // the state has all K of a cache before all V
    for (uint32_t layers : w.layers) {
        kv_cache c{caches.at(m.kv.caches.size()), llama_n_ctx_seq(m.ctx), {}};
        for (size_t l = base; l < base + layers; l++) {
            for (size_t i : {l, l + layers}) {
                ggml_tensor * t = w.spans[i].tensor->view_src;
                if (!t || t->view_src || t->nb[1] != w.spans[i].row || t->ne[2] != llama_n_seq_max(m.ctx)) {
                    throw std::runtime_error("the KV cache does not have one stream per sequence");
                }
                c.cells = uint32_t(t->ne[1]);
                c.tensors.push_back(t);
                m.kv.rows.push_back({w.types[i], uint32_t(t->nb[1]), c.cells, reinterpret_cast<uintptr_t>(t->data), t});
                m.kv.copies.prepare(t);
            }
        }
        base += 2 * size_t(layers);
        m.kv.caches.push_back(std::move(c));
    }
    if (m.kv.caches.back().cells < llama_n_ctx_seq(m.ctx)) {
        m.kv.ring = m.kv.caches.back().cells;
        m.kv.history = std::max(uint32_t(llama_model_n_swa(m.model)), block);
    }
    m.kv.lost.resize(w.streams);
}

extern "C" size_t td_kv_layout(td_model * m, const td_kv_row ** rows) {
    *rows = m->kv.rows.data();
    return m->kv.rows.size();
}
