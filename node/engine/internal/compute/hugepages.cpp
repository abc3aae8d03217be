#include "hugepages.h"

#if defined(__linux__)

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <fstream>
#include <sys/mman.h>
#include <vector>

namespace {

constexpr uintptr_t huge_page = 2 << 20;
constexpr uintptr_t padding_max = 4096; // between adjacent tensors
constexpr int madv_collapse = 25;       // Linux 6.1; missing from older headers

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

std::vector<range> merge(const cmp_range * first, size_t n) {
    std::vector<range> tensors, merged;
    for (const cmp_range * r = first; r != first + n; r++) {
        tensors.emplace_back(r->begin, r->end);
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

} // namespace

void cmp_huge_weights(const cmp_range * tensors, size_t n) {
    auto deadline = std::chrono::steady_clock::now() + collapse_time;
    bool collapse = enabled();
    for (range weights : merge(tensors, n)) {
        for (range r = advise(weights); collapse && r.first < r.second; r.first += huge_page) {
            // EAGAIN concerns one page. Other errors mean no support or no free huge page.
            bool possible = madvise(reinterpret_cast<void *>(r.first), huge_page, madv_collapse) == 0 || errno == EAGAIN;
            collapse = possible && std::chrono::steady_clock::now() < deadline;
        }
    }
}

#else

void cmp_huge_weights(const cmp_range *, size_t) {}

#endif
