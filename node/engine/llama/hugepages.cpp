#include "hugepages.h"

#if defined(__linux__)

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstring>
#include <fstream>
#include <sys/mman.h>

#include "attention_abi.h"
#include "memory_abi.h"

extern "C" const char * ggml_backend_buffer_name(ggml_backend_buffer * buffer);

namespace {

constexpr uintptr_t huge_page = 2 << 20;
constexpr uintptr_t padding_max = 4096; // between adjacent tensors
constexpr int madv_collapse = 25;       // Linux 6.1; missing from older headers
constexpr int alloc_buffer_slot = 1;    // of ggml_backend_buffer_type_i

// Collapsing copies a page once for as long as it is cached. This bounds the delay of a load;
// khugepaged and later loads do the rest.
constexpr std::chrono::seconds collapse_time{2};

using range = std::pair<uintptr_t, uintptr_t>;

// MADV_COLLAPSE ignores the system's setting, so it is checked here.
bool enabled() {
    std::ifstream file("/sys/kernel/mm/transparent_hugepage/enabled");
    std::string setting;
    return std::getline(file, setting) && setting.find("[never]") == std::string::npos;
}

// advise asks for huge pages and returns the whole ones within r.
range advise(range r) {
    r = {(r.first + huge_page - 1) / huge_page * huge_page, r.second / huge_page * huge_page};
    if (r.first < r.second) {
        madvise(reinterpret_cast<void *>(r.first), r.second - r.first, MADV_HUGEPAGE);
    }
    return r;
}

std::vector<range> mapped_weights(const llama_model * model) {
    std::vector<range> tensors, merged;
    bool layers = false;
    for (const auto & [name, t] : llama_internal_get_tensor_map(model)) {
        if (t->buffer && std::strcmp(ggml_backend_buffer_name(t->buffer), "CPU_Mapped") == 0) {
            auto begin = reinterpret_cast<uintptr_t>(t->data);
            tensors.emplace_back(begin, begin + t->nb[3] * size_t(t->ne[3]));
            layers |= name.rfind("blk.", 0) == 0;
        }
    }
    if (!layers) {
        return {};
    }
    std::sort(tensors.begin(), tensors.end());
    for (range r : tensors) {
        if (merged.empty() || r.first >= merged.back().second + padding_max) {
            merged.push_back(r);
        }
        merged.back().second = std::max(merged.back().second, r.second);
    }
    return merged;
}

ggml_backend_buffer * (*allocate_plain)(ggml_backend_buffer_type_t, size_t);

ggml_backend_buffer * allocate_huge(ggml_backend_buffer_type_t type, size_t size) {
    ggml_backend_buffer * buffer = allocate_plain(type, size);
    if (buffer && size >= huge_page) {
        auto base = reinterpret_cast<uintptr_t>(ggml_backend_buffer_get_base(buffer));
        advise({base, base + size});
    }
    return buffer;
}

} // namespace

void use_huge_buffers() {
    void *& slot = ggml_backend_cpu_buffer_type()->iface[alloc_buffer_slot];
    allocate_plain = reinterpret_cast<decltype(allocate_plain)>(slot);
    slot = reinterpret_cast<void *>(allocate_huge);
}

void use_huge_weights(const llama_model * model) {
    auto deadline = std::chrono::steady_clock::now() + collapse_time;
    bool collapse = enabled();
    for (range weights : mapped_weights(model)) {
        for (range r = advise(weights); collapse && r.first < r.second; r.first += huge_page) {
            // EAGAIN concerns one page. Other errors mean no support or no free huge page.
            bool possible = madvise(reinterpret_cast<void *>(r.first), huge_page, madv_collapse) == 0 || errno == EAGAIN;
            collapse = possible && std::chrono::steady_clock::now() < deadline;
        }
    }
}

#else

void use_huge_buffers() {}
void use_huge_weights(const llama_model *) {}

#endif
