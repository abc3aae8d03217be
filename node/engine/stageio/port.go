package stageio

// #include <stdlib.h>
// #include "tap.h"
import "C"

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/models/slice"
)

// Errors for methods of engine.Backend that a stage lacks.
var (
	ErrDecode = errors.New("a pipeline stage computes with DecodeStage")
	ErrSample = errors.New("only the last pipeline stage has logits")
)

// Library holds the addresses of C functions in one build of llama.cpp.
type Library struct {
	GetName, NBytes, TypeTraits uintptr // ggml_get_name, ggml_nbytes, ggml_get_type_traits
	TensorGet, TensorSet        uintptr // ggml_backend_tensor_get, ggml_backend_tensor_set
	LogitsIth                   uintptr // llama_get_logits_ith
	Types                       int     // GGML_TYPE_COUNT

	// Inject is for builds that reuse their compute graph only with token input. Where it can,
	// the Port then overwrites the embeddings of placeholder tokens.
	Inject bool
}

// Port is the input and output of one loaded stage.
type Port struct {
	c      *C.tap
	index  *slice.Index
	inject bool
	table  *os.File // token embeddings; nil after the first stage
	row    []byte

	embedded, shuffled, tags []float32
	batch                    engine.Batch
}

// Open prepares the stage that o describes, before its model is loaded.
func Open(o engine.LoadOptions, lib Library) (*Port, error) {
	x, err := slice.ReadIndex(filepath.Dir(o.Path))
	if err != nil {
		return nil, fmt.Errorf("%s is not a slice of a model: %w", filepath.Base(o.Path), err)
	}
	if want := (engine.StageOptions{Input: x.From > 0, Output: x.To < x.Layers}); o.Stage != want {
		return nil, fmt.Errorf("field Stage is %+v, but layers [%d, %d) of %d need %+v", o.Stage, x.From, x.To, x.Layers, want)
	}
	if o.Embeddings || o.Projector != "" {
		return nil, errors.New("a pipeline stage supports neither embeddings nor images; run the model on one node")
	}
	p := &Port{c: (*C.tap)(C.malloc(C.sizeof_tap)), index: x, inject: lib.Inject}
	clear(unsafe.Slice((*byte)(unsafe.Pointer(p.c)), C.sizeof_tap))
	p.c.width, p.c.logits = C.size_t(x.Width), slice.StubTokens
	p.c.lib = C.tap_library{name: C.uintptr_t(lib.GetName), nbytes: C.uintptr_t(lib.NBytes), traits: C.uintptr_t(lib.TypeTraits),
		get: C.uintptr_t(lib.TensorGet), set: C.uintptr_t(lib.TensorSet), logits: C.uintptr_t(lib.LogitsIth)}
	for i, c := range fmt.Sprint("l_out-", x.To-x.From-1) {
		p.c.layer[i] = C.char(c)
	}
	if !o.Stage.Input {
		if err := p.openTable(VocabPath(o), lib.Types); err != nil {
			p.Close()
			return nil, err
		}
	}
	return p, nil
}

// VocabPath is the file from which a driver loads the tokenizer, or "" if o.Path has it.
func VocabPath(o engine.LoadOptions) string {
	if !o.Stage.Output {
		return ""
	}
	return slice.VocabPath(o.Path)
}

func (p *Port) openTable(path string, types int) (err error) {
	if int64(p.index.EmbeddingType) < int64(types) {
		p.row = make([]byte, C.tap_row_bytes(p.c, C.int32_t(p.index.EmbeddingType)))
	}
	if len(p.row) == 0 {
		return fmt.Errorf("this engine cannot read token embeddings of %v; use another quantisation", p.index.EmbeddingType)
	}
	p.table, err = os.Open(path)
	return err
}

// Callback returns cb_eval and cb_eval_user_data for the model's context.
func (p *Port) Callback() (function, data unsafe.Pointer) { return C.tap_eval, unsafe.Pointer(p.c) }

// Step implements engine.StageBackend.DecodeStage for a llama_context. decode computes a batch
// from rows, which are pinned, or from its tokens if rows is nil.
func (p *Port) Step(context uintptr, b *engine.Batch, in, out []float32, decode func(b *engine.Batch, rows []float32) error) (err error) {
	if err := p.check(b, in, out); err != nil {
		return err
	}
	if p.table != nil {
		if in, err = p.lookUp(b.Tokens); err != nil {
			return err
		}
	}
	var pins runtime.Pinner
	defer pins.Unpin()
	pin := func(values []float32) *C.float {
		pins.Pin(&values[0])
		return (*C.float)(&values[0])
	}
	c, n, ordered := p.c, b.Len(), keepsOrder(b.Seq)
	c.rows, c.injected, c.read, c.tagged, c.overrun = C.size_t(n), 0, 0, 0, false
	defer func() { c.rows, c.in, c.out, c.tags = 0, nil, nil, nil }()
	if rows := pin(in); p.inject && ordered {
		c.in, in = rows, nil
	}
	if len(out) > 0 && ordered {
		c.out = pin(out)
	} else if len(out) > 0 {
		c.out, c.tags = pin(resize(&p.shuffled, len(out))), pin(resize(&p.tags, n*slice.StubTokens))
	}
	p.batch.Reset()
	for i := range n {
		p.batch.Add(0, int(b.Pos[i]), b.Seq[i], len(out) > 0 || b.Logits[i])
	}
	if err := decode(&p.batch, in); err != nil {
		return err
	}
	if bool(c.overrun) || c.in != nil && c.injected != c.rows || c.out != nil && c.read != c.rows {
		return fmt.Errorf("this llama.cpp build cannot run the stage: of %d rows it took %d and returned %d", n, c.injected, c.read)
	}
	if c.tags != nil {
		return p.reorder(context, n, out)
	}
	return nil
}

func (p *Port) check(b *engine.Batch, in, out []float32) error {
	n, wantIn, wantOut := b.Len(), 0, 0
	if p.index.From > 0 {
		wantIn = n * p.index.Width
	}
	if p.index.To < p.index.Layers {
		wantOut = n * p.index.Width
	}
	switch {
	case n == 0 || len(b.Pos) != n || len(b.Seq) != n || len(b.Logits) != n:
		return fmt.Errorf("a batch has %d tokens, %d positions, %d sequence ids and %d output flags; want equally many, at least 1", n, len(b.Pos), len(b.Seq), len(b.Logits))
	case len(in) != wantIn || len(out) != wantOut:
		return fmt.Errorf("a batch of %d tokens has %d input and %d output values, want %d and %d", n, len(in), len(out), wantIn, wantOut)
	}
	return nil
}

// keepsOrder reports whether llama.cpp is certain to compute a batch in its given order: it has
// one sequence, or one token each of ascending sequences.
func keepsOrder(seq []engine.SeqID) bool {
	single, ascending := true, true
	for i := 1; i < len(seq); i++ {
		single, ascending = single && seq[i] == seq[0], ascending && seq[i] > seq[i-1]
	}
	return single || ascending
}

// lookUp converts embedding rows with the function that llama.cpp's own lookup uses.
func (p *Port) lookUp(tokens []engine.Token) ([]float32, error) {
	x := p.index
	rows := resize(&p.embedded, len(tokens)*x.Width)
	for i, t := range tokens {
		if t < 0 || int(t) >= x.Tokens {
			return nil, fmt.Errorf("token %d is not in 0 to %d", t, x.Tokens-1)
		}
		if _, err := p.table.ReadAt(p.row, x.EmbeddingOffset+int64(t)*int64(len(p.row))); err != nil {
			return nil, fmt.Errorf("reading the embedding of token %d: %w", t, err)
		}
		C.tap_to_float(p.c, C.int32_t(x.EmbeddingType), unsafe.Pointer(&p.row[0]), (*C.float)(&rows[i*x.Width]))
	}
	return rows, nil
}

// reorder copies n rows from the order of computation into that of the batch.
func (p *Port) reorder(context uintptr, n int, out []float32) error {
	width, seen := p.index.Width, make([]bool, n)
	for i := range n {
		row := int(C.tap_row(p.c, C.uintptr_t(context), C.int32_t(i)))
		if row < 0 || seen[row] {
			return fmt.Errorf("this llama.cpp build cannot run the stage: it returned no row for batch entry %d", i)
		}
		seen[row] = true
		copy(out[i*width:][:width], p.shuffled[row*width:])
	}
	return nil
}

func resize(buffer *[]float32, n int) []float32 {
	*buffer = slices.Grow((*buffer)[:0], n)[:n]
	return *buffer
}

// Close frees the Port, after the model's context. It may be called twice.
func (p *Port) Close() {
	if p.table != nil {
		p.table.Close()
	}
	C.free(unsafe.Pointer(p.c))
	p.c = nil
}
