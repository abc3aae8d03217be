// Package loadopts has the defaults and limits of engine.LoadOptions, without linking an engine.
package loadopts

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"strings"

	"tandem/kvstore/block"
	"tandem/node/engine"
)

// KVTypes are the values of LoadOptions.KVType. A block.Type is also a ggml_type.
var KVTypes = map[string]block.Type{"f16": block.F16, "q8_0": block.Q8_0, "q4_0": block.Q4_0}

// SequencesMax is how many sequence ids llama.cpp can tell apart.
const SequencesMax = 256

// ThreadsMax is what ggml's thread pool can hold.
const ThreadsMax = 512

// Largest sizes that Load accepts; they keep the arithmetic on them in range.
const (
	contextMax = 1 << 30
	layersMax  = 512 // llama.cpp's limit
)

// Defaults replaces the zero values of o, except Threads.
func Defaults(o engine.LoadOptions) engine.LoadOptions {
	o.Sequences = cmp.Or(o.Sequences, 1)
	o.Batch = cmp.Or(o.Batch, 512)
	o.MicroBatch = cmp.Or(o.MicroBatch, min(o.Batch, 512))
	o.Block = cmp.Or(o.Block, 64)
	o.KVType = cmp.Or(o.KVType, "f16")
	return o
}

// Validate reports all fields that Load would refuse.
func Validate(o engine.LoadOptions) error {
	o = Defaults(o)
	var errs []error
	check := func(name string, v, lo, hi int) {
		if v < lo || v > hi {
			errs = append(errs, fmt.Errorf("%s is %d, allowed are %d to %d", name, v, lo, hi))
		}
	}
	if o.Path == "" {
		errs = append(errs, errors.New("field Path is empty"))
	}
	if strings.IndexByte(o.Path, 0) >= 0 {
		errs = append(errs, errors.New("field Path is a text with a zero byte"))
	}
	check("Context", o.Context, 0, contextMax)
	check("Sequences", o.Sequences, 1, SequencesMax)
	if o.KVPool != 0 {
		check("KVPool", o.KVPool, max(o.Context, 1), contextMax)
		check("Context beside KVPool", o.Context, 1, contextMax)
	}
	check("Batch", o.Batch, 1, engine.BatchMax)
	check("MicroBatch", o.MicroBatch, 1, engine.BatchMax)
	check("GPULayers", o.GPULayers, -1, 1<<16)
	check("CPUExperts", o.CPUExperts, -1, layersMax)
	check("Outputs", cmp.Or(o.Outputs, o.Sequences), o.Sequences, engine.BatchMax)
	if o.ExpertCacheBytes < 0 {
		errs = append(errs, fmt.Errorf("ExpertCacheBytes is %d, want 0 or more", o.ExpertCacheBytes))
	}
	check("Rollback", o.Rollback, 0, engine.BatchMax)
	check("Block", o.Block, 1, engine.BatchMax)
	if len(o.GPUSplit) > 0 && len(o.GPUSplit) != len(o.GPUs) {
		errs = append(errs, fmt.Errorf("GPUSplit has %d entries, want one for each of the %d GPUs", len(o.GPUSplit), len(o.GPUs)))
	}
	for _, n := range o.GPUSplit {
		check("GPUSplit", n, 0, 1<<16)
	}
	for _, a := range o.Adapters {
		if a.Path == "" || strings.IndexByte(a.Path, 0) >= 0 {
			errs = append(errs, fmt.Errorf("the Path %q of an adapter is empty or has a zero byte", a.Path))
		}
		if s := float64(a.Scale); math.IsNaN(s) || math.IsInf(s, 0) {
			errs = append(errs, fmt.Errorf("the Scale of adapter %s is %g, want a finite number", filepath.Base(a.Path), s))
		}
	}
	check("Threads", cmp.Or(o.Threads, 1), 1, ThreadsMax)
	if _, ok := KVTypes[o.KVType]; !ok {
		errs = append(errs, fmt.Errorf("KVType is %q, allowed are f16, q8_0, q4_0", o.KVType))
	}
	return errors.Join(errs...)
}

// Embedded are options for the embedded engine.
type Embedded engine.LoadOptions

// Validate reports all fields that Load would refuse.
func (o Embedded) Validate() error {
	errs := []error{Validate(engine.LoadOptions(o))}
	if o.Unified {
		errs = append(errs, errors.New("field Unified is set, but the embedded engine has a stream for each sequence; run tandem engine install"))
	}
	if o.Stage.CutsGraph() {
		errs = append(errs, errors.New("field Stage has a range of layers, but the embedded engine runs only slices; run tandem engine install"))
	}
	if o.SplitMode != "" && o.SplitMode != "layer" && o.SplitMode != "row" {
		errs = append(errs, fmt.Errorf("SplitMode is %q, the embedded engine has layer and row; for tensor, run tandem engine install", o.SplitMode))
	}
	return errors.Join(errs...)
}
