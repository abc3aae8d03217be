#include "transfer.h"

#include <algorithm>
#include <cstring>

namespace {

// One block of 64 tokens of a 32B model.
constexpr size_t staging_bytes = 16 << 20;

// rows_view describes rows of a tensor from a byte offset on.
ggml_tensor rows_view(ggml_tensor * tensor, size_t offset, size_t rows) {
    ggml_tensor view = *tensor;
    view.ne[1] = int64_t(rows);
    view.ne[2] = view.ne[3] = 1;
    view.nb[2] = view.nb[3] = rows * view.nb[1];
    view.view_src = tensor;
    view.view_offs = offset;
    view.data = static_cast<char *>(tensor->data) + offset;
    return view;
}

} // namespace

const transfer::queue * transfer::find(const ggml_tensor * tensor) const {
    for (const queue & q : queues_) {
        if (q.type == ggml_backend_buffer_get_type(tensor->buffer)) {
            return &q;
        }
    }
    return nullptr;
}

void transfer::prepare(const ggml_tensor * tensor) {
    ggml_backend_buffer_type_t type = ggml_backend_buffer_get_type(tensor->buffer);
    ggml_backend_dev_t device = ggml_backend_buft_get_device(type);
    ggml_backend_buffer_type_t pinned = device ? ggml_backend_dev_host_buffer_type(device) : nullptr;
    if (!pinned || find(tensor)) {
        return;
    }
    queue q{type, {ggml_backend_dev_init(device, nullptr), ggml_backend_free}, {ggml_backend_buft_alloc_buffer(pinned, staging_bytes), ggml_backend_buffer_free}};
    if (q.backend && q.staging) {
        queues_.push_back(std::move(q));
    }
}

void transfer::run(direction d, const std::vector<segment> & segments) {
    for (queue & q : queues_) {
        q.run(d, segments);
    }
    for (const segment & s : segments) {
        if (find(s.tensor)) {
            continue;
        }
        if (d == to_host) {
            ggml_backend_tensor_get(s.tensor, s.host, s.offset, s.size);
        } else {
            ggml_backend_tensor_set(s.tensor, s.host, s.offset, s.size);
        }
    }
}

// run cuts the segments of this device into batches that fit the staging buffer.
void transfer::queue::run(direction d, const std::vector<segment> & segments) {
    std::vector<segment> batch;
    size_t used = 0;
    for (const segment & s : segments) {
        if (ggml_backend_buffer_get_type(s.tensor->buffer) != type) {
            continue;
        }
        for (size_t done = 0; done < s.size;) {
            if (used == staging_bytes) {
                flush(d, batch);
                batch.clear();
                used = 0;
            }
            size_t n = std::min(s.size - done, staging_bytes - used);
            batch.push_back({s.tensor, s.offset + done, n, s.host + done});
            done += n;
            used += n;
        }
    }
    flush(d, batch);
}

void transfer::queue::flush(direction d, const std::vector<segment> & batch) {
    auto * base = static_cast<uint8_t *>(ggml_backend_buffer_get_base(staging.get()));
    uint8_t * at = base;
    for (auto s = batch.begin(); s != batch.end();) {
        segment merged{s->tensor, s->offset, 0, at};
        for (; s != batch.end() && s->tensor == merged.tensor && s->offset == merged.offset + merged.size; ++s) {
            if (d == to_device) {
                std::memcpy(at, s->host, s->size);
            }
            merged.size += s->size;
            at += s->size;
        }
        if (d == to_device) {
            ggml_backend_tensor_set_async(backend.get(), merged.tensor, merged.host, merged.offset, merged.size);
        } else {
            ggml_backend_tensor_get_async(backend.get(), merged.tensor, merged.host, merged.offset, merged.size);
        }
    }
    ggml_backend_synchronize(backend.get());
    if (d == to_host) {
        for (const segment & s : batch) {
            std::memcpy(s.host, base, s.size);
            base += s.size;
        }
    }
}

// In chunks, because Metal copies through a temporary host buffer of the same size.
void copy_rows(ggml_tensor * tensor, size_t from, size_t to, size_t rows) {
    size_t row = tensor->nb[1], chunk = std::max(staging_bytes / row, size_t(1));
    for (size_t done = 0; done < rows; done += chunk) {
        size_t n = std::min(chunk, rows - done);
        ggml_tensor src = rows_view(tensor, from + done * row, n), dst = rows_view(tensor, to + done * row, n);
        ggml_backend_tensor_copy(&src, &dst);
    }
}
