package stock

// #include "channel.h"
import "C"

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/internal/graphcut"
	"tandem/node/engine/stageio"
)

// digestValues begin the values of a step, and hold st_channel.digest.
const digestValues = 2

// graphStage is the engine.StageBackend that runs a range of layers from the graph of the whole model.
type graphStage struct{ *model }

func loadGraphStage(ctx context.Context, o engine.LoadOptions) (engine.Backend, error) {
	if o.Embeddings || o.Projector != "" || o.Unified || o.Stage.Rank {
		return nil, errors.New("llama: a stage that is cut from the graph has no embeddings, projector, unified cache or rank")
	}
	o.SplitMode = "layer" // a weight is placed on one device
	o.Overlap = false     // each micro-batch ends on the CPU
	m, err := loadWith(ctx, o, hooks{probe: (*model).probeCut})
	if err != nil {
		return nil, err
	}
	m.share.loading = nil
	s := o.Stage
	m.info.Layers = s.To - s.From
	m.info.SizeBytes = m.share.bytes
	m.info.Parameters = m.share.parameters
	return graphStage{m}, nil
}

// openShare precedes the load of the weights, so that their memory outlives the context.
func (m *model) openShare(ctx context.Context) (err error) {
	if !m.options.Stage.CutsGraph() {
		return nil
	}
	if m.share, err = openShare(m.options); err != nil {
		return err
	}
	m.onClose(m.share.close)
	m.share.loading = func(done float32) error {
		if m.options.Progress != nil {
			m.options.Progress(done)
		}
		return ctx.Err()
	}
	return nil
}

// cutGraph turns the whole model into a stage.
func (m *model) cutGraph() (err error) {
	s := m.options.Stage
	if m.share == nil {
		return nil
	}
	m.share.layers = m.info.Layers
	if s.To > m.info.Layers || s.Input != (s.From > 0) || s.Output != (s.To < m.info.Layers) || m.info.Pooled {
		return fmt.Errorf("field Stage is %+v, which is no stage of a model with %d layers that generates text", s, m.info.Layers)
	}
	if m.cutter, err = m.attachCutter(m.ctx, s.From, s.To); err != nil {
		return err
	}
	if err := m.settle(); err != nil {
		return err
	}
	if err := m.share.checkExpertCache(); err != nil {
		return err
	}
	m.share.sealed = true
	for _, t := range m.tensors {
		if !m.share.held[t] {
			m.otherTensors = append(m.otherTensors, t)
		}
	}
	others := func(t *tensor) bool { return !m.share.held[t] }
	m.tensors = slices.DeleteFunc(m.tensors, others)
	m.recurrent = slices.DeleteFunc(m.recurrent, others)
	return nil
}

// settle allocates the stage's tensors and its largest compute buffers, and learns what crosses its cuts.
// It follows every change of the context after which llama.cpp plans its buffers again.
func (m *model) settle() error {
	c := m.cutter
	c.replanning = true
	var first engine.Batch
	first.Add(0, 0, 0, false) // without logits, llama.cpp survives a graph that could not be provided for
	if m.share.sealed {       // before, llama.cpp could not clear its caches
		m.clearSequence(0)
	}
	_, err := m.stepCut(&first, nil, nil)
	m.clearSequence(0)
	if err != nil {
		return err
	}
	reserve := func(tokens, outputs int) error {
		var graph uintptr
		m.run(func() { graph = m.share.api.Reserve(m.ctx, uint32(tokens), uint32(m.info.Sequences), uint32(outputs)) })
		if graph == 0 && c.err == nil {
			return errors.New("out of memory: failed to allocate compute buffers")
		}
		return c.err
	}
	// With a token for each sequence and a full context, a token has the most values.
	if err := reserve(m.info.Sequences, m.info.Sequences); err != nil {
		return err
	}
	m.info.Inlet = m.describeCrossing(c.inlet)
	m.info.Outlet = m.describeCrossing(c.outlet)
	tokens := max(m.info.MicroBatch, m.info.Sequences)
	outputs := m.info.Sequences
	if !m.options.Stage.Output {
		outputs = tokens
	}
	if m.options.Outputs > 0 {
		outputs = min(outputs, m.options.Outputs)
	}
	return reserve(tokens, outputs)
}

// describeCrossing takes the tensors of a graph with one token for each sequence.
func (m *model) describeCrossing(tensors []*graphcut.Tensor) (c engine.Crossing) {
	if len(tensors) == 0 {
		return c
	}
	c.Width = digestValues
	var parts []string
	for _, t := range tensors {
		size := (t.Bytes() + m.info.Sequences - 1) / m.info.Sequences
		c.Width += (size + 3) / 4
		parts = append(parts, strings.TrimSpace(fmt.Sprintf("%s %d bytes of %s", t, size, m.share.api.TypeName(t.Type))))
	}
	c.Layout = fmt.Sprintf("%s; rollback %d", strings.Join(parts, ", "), m.info.Rollback)
	if hasIndices(tensors) {
		c.Layout += fmt.Sprintf("; %d cells, windows of %d", api.Cells(m.ctx), m.info.WindowRows)
	}
	return c
}

// stepCut computes a batch. Without in, the stage invents its input; without out, it drops its output.
// agreed says whether in came from the same micro-batches and cells.
func (m *model) stepCut(b *engine.Batch, in, out []float32) (agreed bool, err error) {
	c := m.cutter
	var pins runtime.Pinner
	defer pins.Unpin()
	open := func(channel *C.st_channel, values []float32) {
		payload := values[min(len(values), digestValues):]
		*channel = C.st_channel{data: pinned(&pins, payload), size: C.size_t(4 * len(payload)), invents: len(values) == 0}
	}
	open(c.in, in)
	open(c.out, out)
	for i, t := range b.Tokens {
		c.in.seed = 31*c.in.seed + C.uint32_t(t) + C.uint32_t(b.Pos[i])<<16
	}
	own := *b
	if m.options.Stage.Output {
		own.Logits = make([]bool, len(b.Logits))
	}
	// llama.cpp plans again when attention stops being causal, and when it becomes so again.
	nonCausal := b.Image != nil && b.Image.NonCausal
	c.replanning = c.replanning || nonCausal
	err = m.decode(&own, inputsOf(b))
	if err == nil {
		c.replanning = nonCausal
		c.padding = 0
	}
	if c.err != nil {
		return false, &engine.CrashError{Kind: engine.CrashFault, Detail: c.err.Error()}
	}
	if err == nil && len(out) > 0 {
		if c.out.overflowed {
			return false, fmt.Errorf("llama: more than %d values for each token cross the cut", m.info.Outlet.Width)
		}
		*digestIn(out) = [digestValues]uint32{uint32(c.out.digest), uint32(c.out.digest >> 32)}
		clear(out[digestValues+int(c.out.used)/4:])
	}
	return len(in) == 0 || !bool(c.in.overflowed) && *digestIn(in) == [digestValues]uint32{uint32(c.in.digest), uint32(c.in.digest >> 32)}, err
}

func digestIn(values []float32) *[digestValues]uint32 {
	return (*[digestValues]uint32)(unsafe.Pointer(&values[0]))
}

// probeCut decodes an input that depends on the tokens, and keeps the output, so that a wrong restore shows.
func (m *model) probeCut(b *engine.Batch) error {
	out := make([]float32, b.Len()*m.info.Outlet.Width)
	_, err := m.stepCut(b, nil, out)
	m.probed = out[min(len(out), digestValues):]
	for i, value := range m.probed {
		if !(math.Abs(float64(value)) <= math.MaxFloat32) { // such as the bits of a mask
			m.probed[i] = 0
		}
	}
	return err
}

// DecodeStage implements engine.StageBackend.
func (s graphStage) DecodeStage(b *engine.Batch, in, out []float32) error {
	n := b.Len()
	if len(b.Pos) != n || len(in) != n*s.info.Inlet.Width || len(out) != n*s.info.Outlet.Width {
		return fmt.Errorf("a batch of %d tokens has %d positions, %d input and %d output values, want %d and %d values",
			n, len(b.Pos), len(in), len(out), n*s.info.Inlet.Width, n*s.info.Outlet.Width)
	}
	agreed, err := s.stepCut(b, in, out)
	if err == nil && !agreed {
		s.batch.decoded = 0
		return engine.ErrStagesDisagree
	}
	return err
}

func (s graphStage) Decode(*engine.Batch) error { return stageio.ErrDecode }

func (s graphStage) Sample(i int, sampler engine.Sampler, pos int) (engine.Output, error) {
	if s.options.Stage.Output {
		return engine.Output{}, stageio.ErrSample
	}
	return s.model.Sample(i, sampler, pos)
}
