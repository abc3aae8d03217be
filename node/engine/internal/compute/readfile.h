#ifndef TANDEM_READFILE_H
#define TANDEM_READFILE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

// cmp_read_file reads weights with fread, as llama.cpp does. The GPU stand-in skips both for a hollow model.
bool cmp_read_file(const char * path, int64_t offset, void * to, size_t size);

#ifdef __cplusplus
}
#endif

#endif
