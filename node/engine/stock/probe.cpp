#include "probe.h"

#include <map>
#include <new>

namespace {

// C++ returns a type that cannot be copied directly in its final place, which C does not promise.
struct returned {
    returned(const returned &) = delete;
    ~returned() {}
    char bytes[ST_ROOM_BYTES];
};

struct ggml_params {
    size_t mem_size;
    void * mem_buffer;
    bool no_alloc;
};

struct gguf_params {
    bool no_alloc;
    void * ctx;
};

struct memory_breakdown {
    size_t model, context, compute;
};

} // namespace

void st_call_into(uintptr_t function, void * room) { new (room) returned(reinterpret_cast<returned (*)()>(function)()); }

uintptr_t st_new_ggml(uintptr_t function, size_t bytes) { return reinterpret_cast<uintptr_t (*)(ggml_params)>(function)({bytes, nullptr, true}); }

uintptr_t st_read_gguf(uintptr_t function, const void * data, size_t bytes) {
    return reinterpret_cast<uintptr_t (*)(const void *, size_t, gguf_params)>(function)(data, bytes, {true, nullptr});
}

st_buffers st_sum_buffers(uintptr_t function, uintptr_t ctx) {
    st_buffers sum = {};
    for (const auto & entry : reinterpret_cast<std::map<void *, memory_breakdown> (*)(uintptr_t)>(function)(ctx)) {
        sum.cache += entry.second.context;
        sum.compute += entry.second.compute;
    }
    return sum;
}
