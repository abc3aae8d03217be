package llama

// #include "bridge.h"
import "C"

import (
	"unsafe"

	"tandem/node/engine/internal/vocab"
)

// TextMax is the longest text, in bytes, that Tokenize takes.
const TextMax = vocab.TextMax

func newVocab(c *C.td_model) (*vocab.Vocab, error) {
	cString := func(s string) *C.char { return (*C.char)(unsafe.Pointer(unsafe.StringData(s + "\x00"))) }
	return vocab.Read(vocab.Source{
		Handle: uintptr(C.td_vocab(c)),
		Symbol: func(name string) uintptr { return uintptr(C.td_vocab_symbol(cString(name))) },
		Metadata: func(key string) string {
			var buf [256]C.char
			C.td_vocab_metadata(c, cString(key), &buf[0], C.size_t(len(buf)))
			return C.GoString(&buf[0])
		},
	})
}
