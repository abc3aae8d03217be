package engine

import "context"

// Driver is an inference library, such as the embedded llama.cpp. A node reaches models and
// devices only through its driver. Implementations are safe for concurrent use.
type Driver interface {
	// ID is part of the fingerprint of every KV block. Drivers with the same ID must
	// compute interchangeable rows, and a new ID invalidates all stored blocks.
	ID() string
	// Load opens a model.
	Load(ctx context.Context, o LoadOptions) (Backend, error)
	// OpenReader opens only the vocabulary of a model, for which its header is enough.
	OpenReader(path string) (VocabReader, error)

	// LoadLibraries loads the GPU libraries in a directory. Call it before Devices and Load.
	LoadLibraries(dir string)
	// Devices lists the compute devices with their free memory. It may be slow.
	Devices() []Device
	// DefaultThreads is what LoadOptions.Threads 0 stands for.
	DefaultThreads() int
	// UsesAVX2 reports whether the CPU code was compiled with AVX2.
	UsesAVX2() bool

	// Bare measures the library's own loop, without an Engine, in tokens per second. Each
	// sequence prefills prompt tokens and decodes generate tokens.
	Bare(ctx context.Context, o LoadOptions, sequences, prompt, generate int) (prefill, decode float64, err error)
}

// VocabReader is a model of which only the vocabulary is in memory.
type VocabReader interface {
	Vocab() Vocab
	ChatTemplate() string
	ContextTrain() int
	Pooled() bool
	Close()
}

// BatchMax is the largest LoadOptions.Batch.
const BatchMax = 1 << 16

// LoadOptions says what to load and how large its cache is. Zero values are the
// defaults that the fields name.
type LoadOptions struct {
	Path       string   // of a GGUF file, or of the first part of a split one
	Context    int      // tokens of one sequence; 0: what the model was trained on
	Sequences  int      // sequences that are held at once, each with room for Context unless KVPool is set; 0: 1
	Batch      int      // tokens of one Decode; 0: 512
	MicroBatch int      // tokens computed at once; 0: Batch, at most 512
	KVType     string   // f16, q8_0, q4_0; "": f16
	GPULayers  int      // layers on GPUs, -1: all; without a GPU it means nothing
	GPUs       []string // names of devices that they are divided among; nil: all
	Threads    int      // 0: physical cores that this process may use
	Embeddings bool     // embed texts instead of generating; set by itself for models that can do nothing else

	// KVPool, unless 0, is how many rows all sequences may hold together, at least Context. In host
	// memory, each sequence then has a stream of which only the pages in use take memory. A driver
	// that cannot do that loads fewer sequences; see Info.Sequences and Info.KVPool.
	KVPool int
	// Unified makes the stock engine keep KVPool in one stream instead, as GPUs need.
	Unified bool

	// Adapters are LoRA adapters that apply to every sequence.
	Adapters []Adapter

	// GPUSplit is the number of layers on each of GPUs, in order; the output layer is
	// the last one. If nil, layers are divided in proportion to free memory.
	GPUSplit []int
	// Overlap lets several GPUs that hold all layers compute successive chunks of a prompt at the
	// same time, on the stock engine. Each then holds four copies of a micro-batch's inputs.
	Overlap bool
	// Synchronous makes the stock engine wait for the GPUs after each step, so Info.Overlap is 0.
	Synchronous bool
	// CPUExperts keeps the routed experts of the first CPUExperts layers in host
	// memory; -1: of all layers. The rest of those layers follows GPULayers.
	CPUExperts int
	// ExpertsRead is the share of a layer's routed experts that one token reads; 0: not known. With it,
	// a worker lets the CPU compute its experts for larger batches; see Info.HostBatch.
	ExpertsRead float64
	// UnmappedBytes, unless 0, makes the stock engine read the weights instead of mapping them.
	// It is the size of those that stay in host memory.
	UnmappedBytes int64
	// LockedBytes, without UnmappedBytes, is how many bytes of the layers' weights in host memory the stock
	// engine reads into a GPU's page-locked memory. The others stay mapped.
	LockedBytes int64
	// KeepMapped says that the file has tensors which the stock engine reads on demand.
	KeepMapped bool
	// FromDisk makes the stock engine compute on the mapped file and copy no weights, so that a model
	// may be larger than memory.
	FromDisk bool
	// ExpertCacheBytes of GPU memory cache the most used of CPUExperts, on the stock engine.
	ExpertCacheBytes int64
	// Outputs is the most entries of one Decode with logits, so that the stock engine reserves
	// less for them; 0: Batch.
	Outputs int

	// CompactWindow gives each sliding-window layer a ring of
	// max(window, Block) + MicroBatch rows per sequence, rounded up to 256, instead
	// of Context rows, and limits Batch to MicroBatch. It is ignored where it saves
	// nothing. See Info.WindowRows.
	CompactWindow bool
	// Block is the size in tokens of the blocks that are exported from a compact
	// window; 0: 64.
	Block int

	// SplitMode divides a model among GPUs by layer, row or tensor; "": layer.
	SplitMode string
	// Projector is the path of a vision projector (mmproj); "": text only.
	Projector string
	// CPUEncoder runs the projector on the CPU even if all layers are on GPUs.
	CPUEncoder bool
	// EncoderOnly loads the projector without the model's weights, as an ImageEncoder on the CPU.
	EncoderOnly bool
	// Rollback asks a recurrent model for Info.Rollback.
	Rollback int
	// MTP is the file with a multi-token prediction head, which may be Path; "": none.
	MTP string
	// Stage says which part of a pipeline the file is; the zero value is a whole model.
	Stage StageOptions
	// Overrides replace whole numbers in the file's metadata, by key, on the stock engine.
	Overrides map[string]int
	// SelfTests is the set of a node's self-tests that a GPU must pass first; 0: all. Drivers ignore it.
	SelfTests uint8

	// Progress is called with 0 ... 1 while weights are read, on the goroutine
	// of Load. It may be nil.
	Progress func(float32)
}

// Adapter is a LoRA adapter in GGUF format.
type Adapter struct {
	Path  string
	Scale float32 // 0: 1
}
