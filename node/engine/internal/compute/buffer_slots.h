// What is known of ggml's buffers beyond its public headers.
#ifndef TANDEM_BUFFER_SLOTS_H
#define TANDEM_BUFFER_SLOTS_H

#include "buffers.h"

namespace buffer_slots {

// Buffers and their types start with a table of functions. That of a buffer ends with clear and
// reset, and the type follows. No public header says so; find_type_slot verifies it.
constexpr int alloc_slot = 1;
constexpr int free_slot = 0;
constexpr int clear_before_type = 2;
constexpr int slots_max = 16;

template <typename R, typename... A> R call(uintptr_t function, A... arguments) { return reinterpret_cast<R (*)(A...)>(function)(arguments...); }

inline thread_local bool probe_cleared;

inline void note_clear(void *, uint8_t) { probe_cleared = true; }

// find_type_slot returns 0 if a buffer has another layout.
inline int find_type_slot(const cmp_ggml & ggml) {
    alignas(64) char memory[64];
    auto * slots = call<uintptr_t *>(ggml.cpu_buffer_from_ptr, static_cast<void *>(memory), sizeof memory);
    uintptr_t type = call<uintptr_t>(ggml.buffer_get_type, slots);
    int slot = clear_before_type + 1;
    while (slot < slots_max && slots[slot] != type) {
        slot++;
    }
    probe_cleared = false;
    if (slot < slots_max) {
        slots[slot - clear_before_type] = reinterpret_cast<uintptr_t>(note_clear);
        call<void>(ggml.buffer_clear, slots, uint8_t(0));
    }
    call<void>(ggml.buffer_free, slots);
    return probe_cleared ? slot : 0;
}

} // namespace buffer_slots

#endif
