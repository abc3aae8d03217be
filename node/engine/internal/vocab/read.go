package vocab

// #cgo CXXFLAGS: -std=c++23
// #include "vocab.h"
import "C"

import (
	"errors"
	"fmt"
	"math"
	"unsafe"

	"tandem/node/engine"
)

const (
	flagControl = C.VOC_CONTROL
	flagEOG     = C.VOC_EOG
	flagUser    = C.VOC_USER
)

// Values of llama_vocab_type.
const (
	typeNone = 0
	typeBPE  = 2
)

// Source is a vocabulary inside llama.cpp. It must outlive the Vocab.
type Source struct {
	Handle   uintptr                   // the llama_vocab
	Symbol   func(name string) uintptr // the address of a function of llama.h; 0: missing
	Metadata func(key string) string   // a GGUF value as text
}

// Read copies everything that does not need the tokenizer.
func Read(s Source) (*Vocab, error) {
	var missing error
	symbol := func(name string) C.uintptr_t {
		address := s.Symbol(name)
		if address == 0 {
			missing = fmt.Errorf("llama: the library has no function %s", name)
		}
		return C.uintptr_t(address)
	}
	c := &C.voc_source{vocab: C.uintptr_t(s.Handle), tokenize: symbol("llama_tokenize"), piece: symbol("llama_token_to_piece"),
		attr: symbol("llama_vocab_get_attr"), is_eog: symbol("llama_vocab_is_eog")}
	number := func(name string) int32 { return int32(C.voc_number(c, symbol("llama_vocab_"+name))) }
	flag := func(name string) bool { return bool(C.voc_flag(c, symbol("llama_vocab_"+name))) }

	kind, size := number("type"), number("n_tokens")
	v := &Vocab{
		c: c, bos: number("bos"), eos: number("eos"), textEnd: -1, addBOS: flag("get_add_bos"), usesRegex: kind == typeBPE,
		infill:   [3]engine.Token{number("fim_pre"), number("fim_suf"), number("fim_mid")},
		composes: s.Metadata("tokenizer.ggml.normalizer.nfc") == "true",
		unmarked: s.Metadata("tokenizer.ggml.normalizer.strip_accents") == "true",
	}
	v.hasInfill = min(v.infill[0], v.infill[1], v.infill[2]) >= 0
	for _, name := range []string{"eos", "sep"} {
		if t := number(name); t >= 0 && flag("get_add_"+name) {
			v.textEnd, v.pairBreak = t, append(v.pairBreak, t)
		}
	}
	if missing != nil {
		return nil, missing
	}
	if kind == typeNone {
		return nil, errors.New("llama: the model has no vocabulary")
	}
	if err := v.readPieces(int(size)); err != nil {
		return nil, err
	}
	for t := range v.Size() {
		if v.flags[t]&(flagControl|flagUser) != 0 {
			if p := v.piece(t); len(p) > 0 {
				v.control = append(v.control, string(p))
			}
		}
	}
	return v, nil
}

func (v *Vocab) readPieces(size int) error {
	v.offsets = make([]uint32, size+1)
	v.flags = make([]uint8, size)
	v.arena = make([]byte, 0, 8*size)
	buf := make([]byte, 256)
	var err C.voc_error
	for t := range size {
		n := v.readPiece(t, buf, &err)
		if n < 0 && n != math.MinInt32 {
			buf = make([]byte, -n)
			n = v.readPiece(t, buf, &err)
		}
		if n < 0 {
			return fmt.Errorf("llama: token %d has no text: %s", t, C.GoString(&err.text[0]))
		}
		v.arena = append(v.arena, buf[:n]...)
		if len(v.arena) > math.MaxUint32 {
			return errors.New("llama: the vocabulary's texts are longer than 4 GiB")
		}
		v.offsets[t+1] = uint32(len(v.arena))
	}
	return nil
}

func (v *Vocab) readPiece(t int, buf []byte, err *C.voc_error) int {
	return int(C.voc_piece(v.c, C.int32_t(t), (*C.char)(unsafe.Pointer(&buf[0])), C.int32_t(len(buf)),
		(*C.uint8_t)(unsafe.Pointer(&v.flags[t])), err))
}
