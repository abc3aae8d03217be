package stageio

// #include <stdlib.h>
// #include "tap.h"
import "C"

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"unsafe"

	"tandem/internal/platform"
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
	TensorGet, TensorSet uintptr // ggml_backend_tensor_get, ggml_backend_tensor_set
	TypeTraits           uintptr // ggml_get_type_traits
	OpName               uintptr // ggml_op_name; 0: the operations have the numbers of llama.cpp 0.7
	Types                int     // GGML_TYPE_COUNT
	// Computed is GGML_TENSOR_FLAG_COMPUTE in builds whose graphs have inactive branches, else 0.
	Computed int32
}

// Port is the input and output of one loaded stage.
type Port struct {
	c     *C.tap
	index *slice.Index
	table *os.File // token embeddings; nil after the first stage
	row   []byte

	embedded    []float32
	next, order []int32 // see tap.h
	batch       engine.Batch
	rank        rankStep
}

// Open prepares the stage that o describes, before its model is loaded.
func Open(o engine.LoadOptions, lib Library) (*Port, error) {
	x, err := slice.ReadIndex(filepath.Dir(o.Path))
	if err != nil {
		return nil, fmt.Errorf("%s is not a slice of a model: %w", filepath.Base(o.Path), err)
	}
	if want := (engine.StageOptions{Input: x.From > 0, Output: x.To < x.Layers || x.Rank != nil && !x.Rank.Last(), Rank: x.Rank != nil}); o.Stage != want {
		return nil, fmt.Errorf("field Stage is %+v, but layers [%d, %d) of %d need %+v", o.Stage, x.From, x.To, x.Layers, want)
	}
	if o.Embeddings || o.Projector != "" {
		return nil, errors.New("a pipeline stage makes no embeddings and loads no projector; run the model on one node")
	}
	p := &Port{c: (*C.tap)(C.malloc(C.sizeof_tap)), index: x}
	clear(unsafe.Slice((*byte)(unsafe.Pointer(p.c)), C.sizeof_tap))
	p.c.width, p.c.get, p.c.set, p.c.traits = C.size_t(x.Width), C.uintptr_t(lib.TensorGet), C.uintptr_t(lib.TensorSet), C.uintptr_t(lib.TypeTraits)
	p.c.computed = C.int32_t(lib.Computed)
	p.c.query_scale = C.float(x.QueryScale)
	copy(unsafe.Slice((*byte)(unsafe.Pointer(&p.c.input)), len(p.c.input)-1), x.InputNode())
	p.c.op = C.tap_ops{add: 2, add_id: 3, mul: 7, mul_mat: 29, mul_mat_id: 30, scale: 32}
	if lib.OpName != 0 && !C.tap_learn_ops(p.c, C.uintptr_t(lib.OpName)) {
		p.Close()
		return nil, errors.New("this llama.cpp build cannot run a stage: its operations have unknown names")
	}
	for i := range p.c.layer {
		name := "l_out"
		if len(x.Outputs) > 0 {
			name = x.Outputs[i%len(x.Outputs)]
		}
		copy(unsafe.Slice((*byte)(unsafe.Pointer(&p.c.layer[i])), len(p.c.layer[i])-1), fmt.Sprint(name, "-", x.To-x.From-1))
	}
	p.c.experts, p.c.shared_expert, p.c.experts_used = C.bool(x.Rank != nil && x.Rank.Experts), C.bool(x.SharedExpert), C.size_t(x.ExpertsUsed)
	if !o.Stage.Input {
		if err := p.openTable(cmp.Or(VocabPath(o), o.Path), lib.Types); err != nil {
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
	p.table, err = platform.Open(path)
	return err
}

// Callback returns cb_eval and cb_eval_user_data for the model's context.
func (p *Port) Callback() (function, data unsafe.Pointer) { return C.tap_eval, unsafe.Pointer(p.c) }

// Step implements engine.StageBackend.DecodeStage, given the Decode of the underlying model.
func (p *Port) Step(b *engine.Batch, in, out []float32, decode func(*engine.Batch) error) error {
	if p.index.Rank != nil {
		return errors.New("a rank computes with DecodeRank")
	}
	return p.step(b, in, out, decode)
}

func (p *Port) step(b *engine.Batch, in, out []float32, decode func(*engine.Batch) error) (err error) {
	if err := p.Check(b, in, out); err != nil {
		return err
	}
	if p.table != nil && !b.Image.IsTile() {
		if in, err = p.lookUp(b.Tokens); err != nil {
			return err
		}
	}
	var pins runtime.Pinner
	defer pins.Unpin()
	c, n := p.c, b.Len()
	c.rows, c.written, c.read, c.failed = C.size_t(n), 0, 0, false
	c.micro_batches, c.queries, c.unwritten = 0, 0, false
	c.in, c.out = (*C.float)(pin(&pins, in)), (*C.float)(pin(&pins, out))
	c.next, c.order = (*C.int32_t)(pin(&pins, resize(&p.next, n))), (*C.int32_t)(pin(&pins, resize(&p.order, n)))
	defer func() { c.rows, c.in, c.out, c.next, c.order = 0, nil, nil, nil, nil }()
	for seq := range c.pending {
		c.pending[seq] = -1
	}
	for i, seq := range slices.Backward(b.Seq) {
		p.next[i], c.pending[seq] = int32(c.pending[seq]), C.int32_t(i)
	}
	p.batch.Reset()
	for i, seq := range b.Seq { // llama.cpp computes the last layer only for entries with logits
		p.batch.Add(seq, int(b.Pos[i]), seq, len(out) > 0 || b.Logits[i])
	}
	if b.Image.IsTile() { // the driver passes its rows as embeddings, in one micro-batch
		c.written, c.micro_batch, c.micro_batches = c.rows, 0, 1
		c.unwritten = p.index.From > 0 && p.index.Input != "" // they have had the first stage's transformation
		for i := range p.order {
			p.order[i] = int32(i)
		}
	}
	if err := decode(&p.batch); err != nil {
		return err
	}
	if bool(c.failed || c.unwritten) || c.written != c.rows || c.out != nil && c.read != c.rows {
		return fmt.Errorf("this llama.cpp build cannot run the stage: of %d rows it took %d and returned %d", n, c.written, c.read)
	}
	if want := c.micro_batches * C.size_t(p.index.To-p.index.From); c.query_scale != 0 && c.queries != want {
		return fmt.Errorf("this llama.cpp build cannot run the stage: its graph scales queries %d times, want %d", c.queries, want)
	}
	return nil
}

func pin[T any](pins *runtime.Pinner, values []T) *T {
	if len(values) == 0 {
		return nil
	}
	pins.Pin(&values[0])
	return &values[0]
}

// Check returns the error of Step for arguments of the wrong sizes.
func (p *Port) Check(b *engine.Batch, in, out []float32) error {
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
	case slices.Min(b.Seq) < 0 || slices.Max(b.Seq) >= C.TAP_SEQUENCES:
		return fmt.Errorf("sequence ids are %d to %d, allowed are 0 to %d", slices.Min(b.Seq), slices.Max(b.Seq), C.TAP_SEQUENCES-1)
	case len(in) != wantIn || len(out) != wantOut:
		return fmt.Errorf("a batch of %d tokens has %d input and %d output values, want %d and %d", n, len(in), len(out), wantIn, wantOut)
	}
	return nil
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
	if x.Scaled {
		scale := float32(math.Sqrt(float64(x.Width)))
		for i := range rows {
			rows[i] *= scale
		}
	}
	return rows, nil
}

func resize[T any](buffer *[]T, n int) []T {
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
