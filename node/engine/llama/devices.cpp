#include <algorithm>
#include <cstring>
#include <mutex>

#include "bridge_internal.h"
#include "memory_abi.h"

namespace {

bool from_library(const ggml_backend_dev_props & p, const char * name) { return p.library && std::strcmp(p.library, name) == 0; }

// read_memory fills in the memory that CUDA and ROCm leave out of their properties.
// NVML comes first: asking the backend creates a context of about 300 MB on the card,
// even on one that this process never uses, and aborts if the card is full.
void read_memory(ggml_backend_dev_t device, ggml_backend_dev_props & p) {
    if (from_library(p, "CUDA") && p.id && ggml_nvml_init() == 0) {
        int rc = ggml_nvml_get_device_memory(p.id, &p.memory_free, &p.memory_total);
        ggml_nvml_release();
        if (rc == 0) {
            return;
        }
    }
    ggml_backend_dev_memory(device, &p.memory_free, &p.memory_total);
}

// unified_memory recognises the GPUs on host memory that ggml calls discrete. Metal is
// built for Apple silicon only.
bool unified_memory(const ggml_backend_dev_props & p) {
    return p.type == GGML_BACKEND_DEVICE_TYPE_GPU && (p.integrated || from_library(p, "Metal"));
}

} // namespace

extern "C" void td_load_backends(const char * dir, uintptr_t log_set) {
    if (log_set) {
        reinterpret_cast<void (*)(ggml_log_callback, void *)>(log_set)(on_log, nullptr);
    }
    ggml_backend_load_all_from_path(dir);
}

extern "C" bool td_uses_avx2(void) { return ggml_cpu_has_avx2(); }

extern "C" size_t td_device_count(void) { return ggml_backend_dev_count(); }

extern "C" void td_device_get(size_t i, td_device * out) {
    static std::mutex mutex; // a query unloads the management library that another one uses
    std::lock_guard<std::mutex> lock(mutex);
    ggml_backend_dev_t device = ggml_backend_dev_get(i);
    ggml_backend_dev_props p;
    try {
        ggml_backend_dev_get_props(device, &p);
        if (p.memory_total == 0) {
            read_memory(device, p);
        }
    } catch (const std::exception & e) { // Vulkan's memory query, after name and type were set
        on_log(GGML_LOG_LEVEL_WARN, (std::string("cannot read GPU memory: ") + e.what() + "\n").c_str(), nullptr);
        p.memory_free = p.memory_total = 0;
    }
    std::memset(out, 0, sizeof *out);
    std::strncpy(out->name, p.name, sizeof out->name - 1);
    std::strncpy(out->description, p.description, sizeof out->description - 1);
    if (p.device_id) {
        std::strncpy(out->id, p.device_id, sizeof out->id - 1);
    }
    out->kind = unified_memory(p) ? GGML_BACKEND_DEVICE_TYPE_IGPU : p.type;
    // Vulkan and Metal subtract usage from a budget, which wraps around when it is exceeded.
    out->free_bytes = int64_t(p.memory_free) < 0 ? 0 : std::min(p.memory_free, p.memory_total);
    out->total_bytes = p.memory_total;
}
