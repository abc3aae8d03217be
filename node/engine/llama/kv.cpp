// Exports, imports, copies and cuts the KV rows of sequences.
//
// Position p is always in cell p % cells, so a call touches only the rows it moves, and
// a restored sequence sums its attention in the same order as a computed one. llama.cpp
// keeps to that rule as long as its search for a free cell starts after the last
// position and a ring that has wrapped has no empty cell.

#include <algorithm>
#include <numeric>

#include "bridge_internal.h"
#include "memory_abi.h"

namespace {

llama_memory_t memory_of(const kv_cache & c) { return reinterpret_cast<llama_memory_t>(c.cache); }

// held is the length of a sequence.
uint32_t held(const td_model & m, int32_t seq) {
    llama_memory_t full = memory_of(m.kv.caches.front());
    return llama_memory_seq_pos_min(full, seq) == 0 ? uint32_t(llama_memory_seq_pos_max(full, seq) + 1) : 0;
}

// oldest is the first position that a cache has room for in a sequence of n.
uint32_t oldest(const kv_cache & c, uint32_t n) { return n - std::min(n, c.cells); }

// first_intact is the first position whose rows all layers still hold.
uint32_t first_intact(const td_model & m, int32_t seq) { return std::max(m.kv.lost[size_t(seq)], oldest(m.kv.caches.back(), held(m, seq))); }

// can_resume reports whether decoding and exporting can continue after the first n positions.
bool can_resume(const td_model & m, int32_t seq, uint32_t n) {
    uint32_t first = first_intact(m, seq);
    return first == 0 || first + m.kv.history <= n;
}

// occupy marks the cells of positions [from, to) as used, whatever their rows contain,
// and starts llama.cpp's next search after them.
void occupy(const kv_cache & c, int32_t seq, uint32_t from, uint32_t to) {
    from = std::max(from, oldest(c, to));
    uint32_t n = to - from;
    cell_slots slots{uint32_t(seq), uint32_t(seq), {seq}, {std::vector<uint32_t>(n)}};
    std::vector<llama_pos> positions(n);
    std::vector<int32_t> counts(n, 1);
    std::vector<llama_seq_id *> ids(n, &seq);
    std::iota(positions.begin(), positions.end(), llama_pos(from));
    // llama.cpp indexes cells in search trees, which are slowest to fill in strictly
    // ascending order (BenchmarkBlockIO). Only the last position must stay last.
    std::rotate(positions.begin(), positions.begin() + from % 61 % n, positions.end() - 1);
    for (uint32_t i = 0; i < n; i++) {
        slots.idxs[0][i] = uint32_t(positions[i]) % c.cells;
    }
    cell_batch batch{};
    batch.n_tokens = n;
    batch.n_pos = 1;
    batch.pos = positions.data();
    batch.n_seq_id = counts.data();
    batch.seq_id = ids.data();
    c.cache->apply_ubatch(reinterpret_cast<const llama_kv_cache::slot_info &>(slots), reinterpret_cast<const llama_ubatch &>(batch));
}

// clear empties a sequence. Taking and freeing cell 0 moves the search there, wherever
// a failed decode has left it.
void clear(td_model & m, int32_t seq) {
    llama_memory_seq_rm(m.memory, seq, -1, -1);
    for (const kv_cache & c : m.kv.caches) {
        occupy(c, seq, 0, 1);
    }
    llama_memory_seq_rm(m.memory, seq, -1, -1);
    m.kv.lost[size_t(seq)] = 0;
}

size_t offset_of(const ggml_tensor * t, int32_t seq, uint32_t pos) { return size_t(seq) * t->nb[2] + size_t(pos % t->ne[1]) * t->nb[1]; }

// each_run calls f(position, count) for the runs of adjacent cells that hold [from, to).
template <typename F> void each_run(const kv_cache & c, uint32_t from, uint32_t to, F f) {
    while (from < to) {
        uint32_t n = std::min(to - from, c.cells - from % c.cells);
        f(from, n);
        from += n;
    }
}

// segments_of maps blocks that cover positions [from, to) to the tensors, leaving out
// the rows that later ones would overwrite in a ring.
std::vector<segment> segments_of(const td_model & m, int32_t seq, uint32_t from, uint32_t to, const td_kv_block * blocks) {
    std::vector<segment> out;
    size_t before = 0; // bytes per token that precede this tensor's in a block
    for (const kv_cache & c : m.kv.caches) {
        for (ggml_tensor * t : c.tensors) {
            size_t row = t->nb[1];
            uint32_t start = from;
            for (const td_kv_block * b = blocks; start < to; b++) {
                uint32_t end = start + uint32_t(b->tokens);
                uint8_t * rows = const_cast<uint8_t *>(b->rows) + before * size_t(b->tokens); // written only by an export
                each_run(c, std::max(start, oldest(c, to)), end, [&](uint32_t pos, uint32_t n) {
                    out.push_back({t, offset_of(t, seq, pos), n * row, rows + (pos - start) * row});
                });
                start = end;
            }
            before += row;
        }
    }
    return out;
}

// change runs f, which sets the rows of seq; if that fails, seq is empty.
template <typename F> int change(td_model & m, int32_t seq, td_error * err, F f) {
    int rc = guarded(err, int(TD_FAILED), [&]() -> int {
        log_capture log;
        f();
        return TD_OK;
    });
    if (rc != TD_OK) {
        clear(m, seq);
    }
    return rc;
}

std::runtime_error overwritten(const td_model & m, int32_t seq) {
    return std::runtime_error("the sliding-window rows before position " + std::to_string(first_intact(m, seq)) + " were overwritten");
}

} // namespace

extern "C" int32_t td_kv_length(td_model * m, int32_t seq) { return int32_t(held(*m, seq)); }

extern "C" bool td_seq_remove(td_model * m, int32_t seq, int32_t from) {
    if (from == 0 && !m->kv.caches.empty()) {
        clear(*m, seq);
        return true;
    }
    if (!m->kv.ring || uint32_t(from) >= held(*m, seq)) {
        return !m->memory || llama_memory_seq_rm(m->memory, seq, from, -1);
    }
    if (!can_resume(*m, seq, uint32_t(from))) {
        return false;
    }
    m->kv.lost[size_t(seq)] = first_intact(*m, seq);
    llama_memory_seq_rm(m->memory, seq, from, -1);
    // The freed cells get their earlier positions back. Their rows are wrong, but lie
    // outside the window and are masked.
    const kv_cache & ring = m->kv.caches.back();
    llama_memory_seq_rm(memory_of(ring), seq, -1, -1);
    occupy(ring, seq, 0, uint32_t(from));
    return true;
}

extern "C" int td_kv_export(td_model * m, int32_t seq, int32_t from, int32_t to, uint8_t * dst, td_error * err) {
    return guarded(err, int(TD_FAILED), [&]() -> int {
        if (uint32_t(to) > held(*m, seq)) {
            throw std::runtime_error("the sequence has fewer rows");
        }
        if (uint32_t(from) < first_intact(*m, seq)) {
            throw overwritten(*m, seq);
        }
        td_kv_block block{dst, to - from};
        m->kv.copies.run(transfer::to_host, segments_of(*m, seq, uint32_t(from), uint32_t(to), &block));
        return TD_OK;
    });
}

extern "C" int td_kv_import(td_model * m, int32_t seq, int32_t from, const td_kv_block * blocks, size_t n, td_error * err) {
    return change(*m, seq, err, [&] {
        uint32_t to = uint32_t(from);
        if (from == 0) {
            clear(*m, seq);
        } else if (held(*m, seq) != to) {
            throw std::runtime_error("the rows do not follow those of the sequence");
        }
        for (size_t b = 0; b < n; b++) {
            to += uint32_t(blocks[b].tokens);
        }
        for (const kv_cache & c : m->kv.caches) {
            occupy(c, seq, uint32_t(from), to);
        }
        m->kv.copies.run(transfer::to_device, segments_of(*m, seq, uint32_t(from), to, blocks));
    });
}

// llama.cpp's own copy moves the whole stream, however few rows are wanted.
extern "C" int td_kv_copy(td_model * m, int32_t src, int32_t dst, int32_t n, td_error * err) {
    return change(*m, dst, err, [&] {
        if (n < 1 || uint32_t(n) > held(*m, src)) {
            throw std::runtime_error("the sequence has fewer rows");
        }
        if (!can_resume(*m, src, uint32_t(n))) {
            throw overwritten(*m, src);
        }
        clear(*m, dst);
        m->kv.lost[size_t(dst)] = first_intact(*m, src);
        for (const kv_cache & c : m->kv.caches) {
            occupy(c, dst, 0, uint32_t(n));
            for (ggml_tensor * t : c.tensors) {
                copy_rows(t, offset_of(t, src, 0), offset_of(t, dst, 0), std::min(uint32_t(n), c.cells));
            }
        }
    });
}

// The cells of the ring are occupied too, so that imports find them as after a whole restore.
extern "C" int td_kv_keep_full(td_model * m, int32_t src, int32_t dst, int32_t n, td_error * err) {
    return change(*m, dst, err, [&] {
        if (!m->kv.ring || m->kv.caches.size() < 2) {
            throw std::runtime_error("the model has no compact sliding window");
        }
        if (n < 1 || uint32_t(n) > held(*m, src)) {
            throw std::runtime_error("the sequence has fewer rows");
        }
        clear(*m, dst);
        m->kv.lost[size_t(dst)] = uint32_t(n);
        for (const kv_cache & c : m->kv.caches) {
            occupy(c, dst, 0, uint32_t(n));
            if (src == dst || &c == &m->kv.caches.back()) {
                continue;
            }
            for (ggml_tensor * t : c.tensors) {
                copy_rows(t, offset_of(t, src, 0), offset_of(t, dst, 0), uint32_t(n));
            }
        }
    });
}
