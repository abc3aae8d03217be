package llama

// #include "experts.h"
import "C"

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"unsafe"

	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/engine/internal/compute"
	"tandem/node/models/gguf"
	"tandem/node/models/slice"
)

// experts is the engine.Experts of a mapped slice.
type experts struct {
	c      *C.td_experts
	index  *slice.Index
	mapped []byte
	layers map[int]*C.td_expert_layer
	ids    []int32
}

// LoadExperts implements engine.ExpertDriver.
func (driver) LoadExperts(path string, threads int) (engine.Experts, error) {
	index, err := slice.ReadIndex(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	if index.Rank == nil || !index.Rank.Helper() {
		return nil, fmt.Errorf("%s is not the slice of an expert helper", filepath.Base(path))
	}
	initOnce()
	e := &experts{index: index, layers: map[int]*C.td_expert_layer{}}
	if err = e.mapFile(path); err == nil {
		if e.c = C.td_experts_new(C.int32_t(cmp.Or(threads, compute.DefaultThreads()))); e.c == nil {
			err = errors.New("the compute threads could not be started")
		}
	}
	if err != nil {
		e.Close()
		return nil, fmt.Errorf("loading experts: %w", err)
	}
	return e, nil
}

func (e *experts) mapFile(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	size := e.index.Files[0].Size
	header, err := gguf.ReadPart(file, size)
	if err != nil {
		return err
	}
	if e.mapped, err = platform.Map(file, int(size), false); err != nil {
		return err
	}
	base := uintptr(unsafe.Pointer(&e.mapped[0]))
	compute.UseHugeWeights([]compute.Range{{Begin: base, End: base + uintptr(size)}})
	matrices := map[string]C.td_matrix{}
	for _, t := range header.Tensors {
		if t.Type >= gguf.NVFP4 || len(t.Shape) > 3 {
			return fmt.Errorf("an expert helper cannot compute the %v tensor %s; use another quantization", t.Type, t.Name)
		}
		m := C.td_matrix{data: C.uintptr_t(base + uintptr(header.DataOffset+t.Offset)), _type: C.int32_t(t.Type), shape: [3]C.int64_t{1, 1, 1}}
		for i, n := range t.Shape {
			m.shape[i] = C.int64_t(n)
		}
		matrices[t.Name] = m
	}
	for layer := range e.index.Layers {
		ffn := func(kind string) C.td_ffn {
			of := func(name, suffix string) C.td_matrix {
				return matrices[fmt.Sprintf("blk.%d.ffn_%s%s.%s", layer, name, kind, suffix)]
			}
			return C.td_ffn{gate: cmp.Or(of("gate", "weight"), of("gate_up", "weight")), up: of("up", "weight"), down: of("down", "weight"),
				gate_bias: of("gate", "bias"), up_bias: of("up", "bias"), clamped: header.Text("general.architecture") == "gpt-oss"}
		}
		l := &C.td_expert_layer{routed: ffn("_exps"), shared: ffn("_shexp")}
		if l.routed.down.data == 0 {
			continue
		}
		if !e.fits(l.routed) || l.shared.down.data != 0 && (!e.fits(l.shared) || l.shared.down.shape[2] != 1) {
			return fmt.Errorf("the shapes of the experts of layer %d do not fit together", layer)
		}
		e.layers[layer] = l
	}
	return nil
}

// fits checks what would be an assertion in ggml.
func (e *experts) fits(f C.td_ffn) bool {
	width, columns, count := C.int64_t(e.index.Width), f.down.shape[0], f.down.shape[2]
	matrix, bias := [3]C.int64_t{width, columns, count}, [3]C.int64_t{columns, count, 1}
	biasFits := func(m C.td_matrix) bool {
		return m.data == 0 || m.shape == bias && m._type == C.int32_t(gguf.F32) && count > 1
	}
	if f.up.data == 0 {
		return f.down.shape[1] == width && f.gate.shape == [3]C.int64_t{width, 2 * columns, count} && f.gate_bias.data == 0 && !bool(f.clamped)
	}
	return f.down.shape[1] == width && f.gate.shape == matrix && f.up.shape == matrix && biasFits(f.gate_bias) && biasFits(f.up_bias)
}

func (e *experts) Apply(p *engine.Partial) error {
	layer, used := e.layers[p.Layer], e.index.ExpertsUsed
	rows := len(p.Rows) / e.index.Width
	if layer == nil || rows == 0 || len(p.Rows) != rows*e.index.Width || len(p.Routes) != 2*rows*used {
		return fmt.Errorf("%d values and %d routes do not fit the experts of layer %d", len(p.Rows), len(p.Routes), p.Layer)
	}
	e.ids = e.ids[:0]
	for i, id := range p.Routes[:rows*used] {
		if !(id >= 0 && id < float32(layer.routed.down.shape[2])) || slices.Contains(e.ids[i/used*used:], int32(id)) {
			return fmt.Errorf("expert %v is chosen twice, or is not in 0 to %d", id, layer.routed.down.shape[2]-1)
		}
		e.ids = append(e.ids, int32(id))
	}
	var failure C.td_error
	if !C.td_experts_apply(e.c, layer, (*C.float)(&p.Rows[0]), C.int32_t(rows), (*C.int32_t)(&e.ids[0]), (*C.float)(&p.Routes[rows*used]), C.int32_t(used), &failure) {
		return errors.New(errorText(&failure))
	}
	return nil
}

func (e *experts) Close() {
	if e.c != nil {
		C.td_experts_free(e.c)
	}
	if e.mapped != nil {
		_ = platform.Unmap(e.mapped) // fails only for a slice that Map did not return
	}
	e.c, e.mapped = nil, nil
}
