package stock

// #include "shim.h"
import "C"

import (
	"fmt"
	"path/filepath"
	"runtime"
	"strconv"

	"tandem/node/engine"
	"tandem/node/engine/internal/loading"
	"tandem/node/engine/internal/vocab"
)

// reader is a model of which only the vocabulary is loaded.
type reader struct {
	weights      uintptr
	vocab        *vocab.Vocab
	chatTemplate string
	contextTrain int
	pooled       bool
}

// loadHeader loads metadata and vocabulary. The file must be as long as if the weights were there.
func loadHeader(path string) (uintptr, error) {
	var pins runtime.Pinner
	defer pins.Unpin()
	p := C.st_model_defaults(api.ModelDefaults)
	p.vocab_only, p.load_mode = true, 0 // no mmap
	p.devices = pinned(&pins, []uintptr{0})
	return loadModel(path, p, nil)
}

func openReader(path string) (*reader, error) {
	weights, err := loadHeader(path)
	if err != nil {
		return nil, fmt.Errorf("llama: reading the vocabulary of %s: %s", filepath.Base(path), loading.Cause(err.Error()))
	}
	v, err := readVocab(weights)
	if err != nil {
		api.FreeModel(weights)
		return nil, err
	}
	return &reader{weights: weights, vocab: v, chatTemplate: api.ChatTemplate(weights, 0),
		contextTrain: archNumber(weights, "context_length"), pooled: onlyEmbeds(weights)}, nil
}

func (r *reader) Vocab() engine.Vocab  { return r.vocab }
func (r *reader) ChatTemplate() string { return r.chatTemplate }
func (r *reader) ContextTrain() int    { return r.contextTrain }
func (r *reader) Pooled() bool         { return r.pooled }

func (r *reader) Close() {
	r.vocab.Close()
	api.FreeModel(r.weights)
	r.weights = 0
}

func readVocab(weights uintptr) (*vocab.Vocab, error) {
	return vocab.Read(vocab.Source{Handle: api.Vocab(weights), Symbol: symbol, Metadata: func(key string) string { return metadata(weights, key) }})
}

// shortText calls a function that fills a buffer like snprintf.
func shortText(fill func(buf []byte) int32) string {
	buf := make([]byte, 256)
	return string(buf[:min(max(int(fill(buf)), 0), len(buf)-1)])
}

func metadata(weights uintptr, key string) string {
	return shortText(func(buf []byte) int32 { return api.Metadata(weights, key, buf, len(buf)) })
}

func architecture(weights uintptr) string { return metadata(weights, "general.architecture") }

// archNumber is a key of the model's architecture; 0 if it is absent.
func archNumber(weights uintptr, key string) int {
	n, _ := strconv.Atoi(metadata(weights, architecture(weights)+"."+key))
	return n
}

func isCausal(weights uintptr) bool {
	return metadata(weights, architecture(weights)+".attention.causal") != "false"
}

func onlyEmbeds(weights uintptr) bool {
	return !isCausal(weights) || archNumber(weights, "pooling_type") > poolingNone || !api.HasDecoder(weights)
}
