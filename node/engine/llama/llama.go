package llama

// #cgo CXXFLAGS: -std=c++23 -Wno-psabi
// #include "bridge.h"
import "C"

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"runtime/cgo"
	"slices"
	"sync"
	"unsafe"

	_ "github.com/ollama/ollama/llama/llama.cpp/src" // llama.cpp itself

	"tandem/node/engine"
	"tandem/node/engine/internal/compute"
	"tandem/node/engine/internal/kernels"
	"tandem/node/engine/internal/loading"
	"tandem/node/engine/stageio"
	"tandem/node/internal/loadopts"
)

// Options says what to load and how large its cache is. Sequences is at most SequencesMax.
type Options = loadopts.Embedded

// Adapter is a LoRA adapter in GGUF format.
type Adapter = engine.Adapter

// SequencesMax is how many sequence ids llama.cpp can tell apart.
const SequencesMax = loadopts.SequencesMax

// BatchMax is the largest Batch that Load accepts.
const BatchMax = engine.BatchMax

// DefaultThreads is the number of physical cores that this process may use.
func DefaultThreads() int { return compute.DefaultThreads() }

// setFiles stores the files of o in co, which is valid until pins are released.
func setFiles(co *C.td_options, o Options, pins *runtime.Pinner) {
	cString := func(s string) *C.char {
		text := append([]byte(s), 0)
		pins.Pin(&text[0])
		return (*C.char)(unsafe.Pointer(&text[0]))
	}
	overrides := func(path string, vocabOnly bool) unsafe.Pointer {
		list := loading.Overrides(path, vocabOnly, nil)
		pins.Pin(&list[0])
		return unsafe.Pointer(&list[0])
	}
	vocabPath := stageio.VocabPath(engine.LoadOptions(o))
	co.path, co.vocab_path, co.overrides = cString(o.Path), cString(vocabPath), overrides(o.Path, false)
	if vocabPath != "" {
		co.vocab_overrides = overrides(vocabPath, true)
	}
	var adapters []C.td_adapter
	for _, a := range o.Adapters {
		adapters = append(adapters, C.td_adapter{path: cString(a.Path), scale: C.float(cmp.Or(a.Scale, 1))})
	}
	if len(adapters) > 0 {
		pins.Pin(&adapters[0])
		co.adapters, co.n_adapters = &adapters[0], C.size_t(len(adapters))
	}
}

// pollLevel is how eagerly compute threads look for the next batch before they
// sleep; ggml counts from 0 to 100.
const pollLevel = 0

// initOnce prepares the process: log, assertion handler, CPU backend.
var initOnce = sync.OnceFunc(func() {
	compute.BoundHeap()
	C.td_init()
	mappedBuffers = compute.MapBuffers(ggmlFunction)
	_, kernelsError = kernels.Install(kernels.Host{Symbol: ggmlFunction, BufferFunctions: bufferFunctions}, kernels.Preferred())
})

// bufferFunctions is the number of entries of ggml_backend_buffer_type_i.
const bufferFunctions = 7

var kernelsError error

var mappedBuffers bool

func ggmlFunction(name string) uintptr {
	if name == kernels.Hook {
		return uintptr(C.td_ggml_hook())
	}
	return uintptr(C.td_ggml_function((*C.char)(unsafe.Pointer(unsafe.StringData(name + "\x00")))))
}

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
	m.describeRanges()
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
	o = Options(loading.Defaults(engine.LoadOptions(o)))
	initOnce()
	setLogLevel()

	gpus, err := deviceNumbers(o)
	if err != nil {
		return nil, err
	}
	usesGPU := slices.ContainsFunc(usedDevices(o), func(d engine.Device) bool { return d.Kind != "cpu" })
	o = Options(loading.WithinPool(engine.LoadOptions(o), mappedBuffers, usesGPU))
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
		kv_type: C.int32_t(loadopts.KVTypes[o.KVType]), gpu_layers: C.int32_t(o.GPULayers), n_gpus: C.int32_t(len(gpus)), threads: C.int32_t(o.Threads), poll: pollLevel,
		embeddings: C.bool(o.Embeddings), progress: C.uintptr_t(progress),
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
	var c *C.td_model
	buffers := compute.NewBuffers()
	buffers.Collect(func() { c = C.td_load(&co, &info, &cerr) })
	if c == nil {
		buffers.Close()
		return nil, loading.Error(ctx, engine.LoadOptions(o), errorText(&cerr))
	}
	m, err := newModel(c, &info, o)
	if err != nil {
		free(c)
		buffers.Close()
		return nil, err
	}
	m.managePages(buffers, o.KVPool)
	return m, nil
}

// free releases a model, and returns its memory to the system.
func free(c *C.td_model) {
	C.td_free(c)
	compute.TrimHeap()
}

func errorText(e *C.td_error) string { return C.GoString(&e.text[0]) }

// progressFunc tells whether loading shall go on.
type progressFunc func(float32) bool

//export goProgress
func goProgress(handle C.uintptr_t, p C.float) C.bool {
	return C.bool(cgo.Handle(handle).Value().(progressFunc)(float32(p)))
}
