// Batched copies between host memory and tensors.
#ifndef TANDEM_TRANSFER_H
#define TANDEM_TRANSFER_H

#include <memory>
#include <vector>

#include "abi.h"

// segment is a range of bytes in a tensor and its counterpart in host memory.
struct segment {
    ggml_tensor * tensor;
    size_t offset, size;
    uint8_t * host;
};

// transfer queues the copies of a GPU through a pinned staging buffer and waits once
// per buffer instead of once per tensor. Devices without pinned memory (the CPU, Metal)
// are copied directly. No computation may be using the tensors meanwhile.
class transfer {
public:
    enum direction { to_host, to_device };

    // prepare sets up the staging buffer for the device of a tensor.
    void prepare(const ggml_tensor * tensor);
    // run returns when all segments are copied. Consecutive segments that are adjacent
    // in their tensor become one device copy.
    void run(direction d, const std::vector<segment> & segments);

private:
    struct queue {
        ggml_backend_buffer_type_t type;
        std::unique_ptr<ggml_backend, decltype(&ggml_backend_free)> backend;
        std::unique_ptr<ggml_backend_buffer, decltype(&ggml_backend_buffer_free)> staging;

        void run(direction d, const std::vector<segment> & segments);
        void flush(direction d, const std::vector<segment> & batch);
    };
    std::vector<queue> queues_;

    const queue * find(const ggml_tensor * tensor) const;
};

// copy_rows copies rows between two byte offsets of a tensor, on its device.
void copy_rows(ggml_tensor * tensor, size_t from, size_t to, size_t rows);

#endif
