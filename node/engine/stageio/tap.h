#ifndef TANDEM_TAP_H
#define TANDEM_TAP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// Addresses of llama.cpp's functions; see Library.
typedef struct { uintptr_t name, nbytes, get, set, traits, logits; } tap_library;

typedef struct {
    tap_library lib;
    char layer[32];    // name of the last layer's output
    size_t width;      // values of a row
    size_t logits;     // values of a row of the placeholder head

    // The current step; all 0 between steps.
    size_t rows;
    const float * in;  // replaces the looked-up embeddings; may be NULL
    float * out;       // receives the rows in the order of computation; may be NULL
    float * tags;      // if not NULL, scratch for numbering those rows
    size_t injected, read, tagged;
    bool overrun;
} tap;

bool tap_eval(void * tensor, bool ask, void * user_data);
// tap_row is the index in out of a batch entry's row, or -1.
int32_t tap_row(const tap * t, uintptr_t context, int32_t entry);
// tap_row_bytes is the size of a stored row, or 0 if the type cannot be converted.
size_t tap_row_bytes(const tap * t, int32_t type);
void tap_to_float(const tap * t, int32_t type, const void * row, float * out);

#endif
