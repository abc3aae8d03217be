// What Go calls. No C++ exception crosses these functions.
#ifndef TANDEM_VOCAB_H
#define TANDEM_VOCAB_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

typedef struct { char text[256]; } voc_error;

// voc_source is a llama_vocab with the addresses of its functions.
typedef struct { uintptr_t vocab, tokenize, piece, attr, is_eog; } voc_source;

enum { VOC_CONTROL = 1, VOC_EOG = 2, VOC_USER = 4 };

// These call a getter of the vocabulary; a null one yields 0.
int32_t voc_number(const voc_source * s, uintptr_t getter);
bool voc_flag(const voc_source * s, uintptr_t getter);

// voc_piece writes the text of a token, also of a control token, and returns its
// length; a negative number is the room that it needs. flags get VOC_*.
int32_t voc_piece(const voc_source * s, int32_t token, char * buf, int32_t n, uint8_t * flags, voc_error * err);
// voc_tokenize returns the number of tokens, or the negative number of tokens
// that would be needed; INT32_MIN with err filled on failure. With stack not 0
// it runs on a stack of that many bytes: the regular expressions of the C++
// library recurse for every character that they match.
int32_t voc_tokenize(const voc_source * s, const char * text, int32_t len, int32_t * tokens, int32_t n, bool special, size_t stack, voc_error * err);

#ifdef __cplusplus
}
#endif

#endif
