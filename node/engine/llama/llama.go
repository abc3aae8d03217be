package llama

// #cgo CXXFLAGS: -std=c++17 -Wno-psabi
// #include "bridge.h"
import "C"

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"regexp"
	"runtime"
	"runtime/cgo"
	"strings"
	"sync"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/stageio"

	_ "github.com/ollama/ollama/llama/llama.cpp/src" // llama.cpp itself
)

// Options says what to load and how large its cache is. Sequences is at most SequencesMax.
type Options engine.LoadOptions

// Adapter is a LoRA adapter in GGUF format.
type Adapter = engine.Adapter

// SequencesMax is how many sequence ids llama.cpp can tell apart.
const SequencesMax = 256

// Largest sizes that Load accepts; they keep the arithmetic on them in range.
const (
	contextMax = 1 << 30
	BatchMax   = engine.BatchMax
	layersMax  = 512 // llama.cpp's limit
)

func (o Options) withDefaults() Options {
	o.Sequences = orDefault(o.Sequences, 1)
	o.Batch = orDefault(o.Batch, 512)
	o.MicroBatch = orDefault(o.MicroBatch, min(o.Batch, 512))
	o.Block = orDefault(o.Block, 64)
	o.Threads = orDefault(o.Threads, DefaultThreads())
	if o.KVType == "" {
		o.KVType = "f16"
	}
	return o
}

func orDefault(v, def int) int {
	if v == 0 {
		return def
	}
	return v
}

// Validate reports all fields that Load would refuse.
func (o Options) Validate() error {
	o = o.withDefaults()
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
	check("Batch", o.Batch, 1, BatchMax)
	check("MicroBatch", o.MicroBatch, 1, BatchMax)
	check("GPULayers", o.GPULayers, -1, 1<<16)
	check("CPUExperts", o.CPUExperts, -1, layersMax)
	check("Block", o.Block, 1, BatchMax)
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
	check("Threads", o.Threads, 1, threadsMax)
	if _, ok := kvTypes[o.KVType]; !ok {
		errs = append(errs, fmt.Errorf("KVType is %q, allowed are f16, q8_0, q4_0", o.KVType))
	}
	if o.SplitMode != "" && o.SplitMode != "layer" && o.SplitMode != "row" {
		errs = append(errs, fmt.Errorf("SplitMode is %q, the embedded engine has layer and row; for tensor, run tandem engine install", o.SplitMode))
	}
	return errors.Join(errs...)
}

// setFiles stores the files of o in co, which is valid until pins are released.
func setFiles(co *C.td_options, o Options, pins *runtime.Pinner) {
	cString := func(s string) *C.char {
		text := append([]byte(s), 0)
		pins.Pin(&text[0])
		return (*C.char)(unsafe.Pointer(&text[0]))
	}
	co.path, co.vocab_path = cString(o.Path), cString(stageio.VocabPath(engine.LoadOptions(o)))
	var adapters []C.td_adapter
	for _, a := range o.Adapters {
		adapters = append(adapters, C.td_adapter{path: cString(a.Path), scale: C.float(cmp.Or(a.Scale, 1))})
	}
	if len(adapters) > 0 {
		pins.Pin(&adapters[0])
		co.adapters, co.n_adapters = &adapters[0], C.size_t(len(adapters))
	}
}

// kvTypes maps to ggml's numbers; TestABI holds them.
var kvTypes = map[string]C.int32_t{"f16": 1, "q8_0": 8, "q4_0": 2}

// pollLevel is how eagerly compute threads look for the next batch before they
// sleep; ggml counts from 0 to 100.
const pollLevel = 0

// initOnce prepares the process: log, assertion handler, CPU backend.
var initOnce = sync.OnceFunc(func() { C.td_init() })

// Load reads a model and makes its context. It blocks until both are ready; a
// done ctx stops the reading of weights and is returned as the context's cause.
func Load(ctx context.Context, o Options) (engine.Backend, error) {
	if o.Stage != (engine.StageOptions{}) {
		return loadStage(ctx, o)
	}
	m, err := load(ctx, o)
	if err != nil {
		return nil, err
	}
	return m, nil
}

func load(ctx context.Context, o Options) (*model, error) { return loadWith(ctx, o, 0, 0) }

// loadWith is load with a C function that llama.cpp calls for each graph node, unless it is 0.
func loadWith(ctx context.Context, o Options, eval, evalData uintptr) (*model, error) {
	if err := o.Validate(); err != nil {
		return nil, fmt.Errorf("llama: %w", err)
	}
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	o = o.withDefaults()
	initOnce()
	setLogLevel()

	done, err := newBell()
	if err != nil {
		return nil, fmt.Errorf("llama: %w", err)
	}
	gpus, err := deviceNumbers(o)
	if err != nil {
		done.close()
		return nil, err
	}
	progress := cgo.NewHandle(progressFunc(func(p float32) bool {
		if o.Progress != nil {
			o.Progress(p)
		}
		return ctx.Err() == nil
	}))
	defer progress.Delete()
	co := C.td_options{
		context: C.uint32_t(o.Context), cpu_experts: C.int32_t(o.CPUExperts), compact_window: C.bool(o.CompactWindow), block: C.uint32_t(o.Block),
		sequences: C.uint32_t(o.Sequences), batch: C.uint32_t(o.Batch), micro_batch: C.uint32_t(o.MicroBatch),
		kv_type: kvTypes[o.KVType], gpu_layers: C.int32_t(o.GPULayers), n_gpus: C.int32_t(len(gpus)), threads: C.int32_t(o.Threads), poll: pollLevel,
		embeddings: C.bool(o.Embeddings), progress: C.uintptr_t(progress), done: C.int(done.fd()),
		split_rows: o.SplitMode == "row", eval: C.uintptr_t(eval), eval_data: C.uintptr_t(evalData),
	}
	var pins runtime.Pinner
	defer pins.Unpin()
	setFiles(&co, o, &pins)
	if gpus == nil {
		co.n_gpus = -1
	}
	for i, n := range gpus {
		co.gpus[i] = C.int32_t(n)
		if len(o.GPUSplit) > 0 {
			co.gpu_split[i] = C.float(o.GPUSplit[i])
		}
	}
	var info C.td_info
	var cerr C.td_error
	c := C.td_load(&co, &info, &cerr)
	if c == nil {
		done.close()
		return nil, loadError(ctx, o, errorText(&cerr))
	}
	m, err := newModel(c, &info, o, done)
	if err != nil {
		C.td_free(c)
		done.close()
		return nil, err
	}
	return m, nil
}

func loadError(ctx context.Context, o Options, text string) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	for _, a := range o.Adapters {
		text = strings.ReplaceAll(text, a.Path, filepath.Base(a.Path))
	}
	name := filepath.Base(o.Path)
	text = strings.ReplaceAll(text, o.Path, name)
	text = strings.ReplaceAll(text, filepath.Dir(o.Path)+string(filepath.Separator), "")
	return fmt.Errorf("llama: loading %s: %s", name, cause(text))
}

// logPrefix is the function that a line of llama.cpp's log comes from.
var logPrefix = regexp.MustCompile(`^\w+: `)

// cause is the first line of an error log, which is nearest to the cause,
// without what llama.cpp puts before it.
func cause(log string) string {
	line, _, _ := strings.Cut(strings.ToValidUTF8(log, "?"), "\n")
	line = logPrefix.ReplaceAllString(line, "")
	return strings.TrimPrefix(line, "error loading model: ")
}

func errorText(e *C.td_error) string { return C.GoString(&e.text[0]) }

// progressFunc tells whether loading shall go on.
type progressFunc func(float32) bool

//export goProgress
func goProgress(handle C.uintptr_t, p C.float) C.bool {
	return C.bool(cgo.Handle(handle).Value().(progressFunc)(float32(p)))
}
