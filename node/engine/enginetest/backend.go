package enginetest

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tandem/kvstore/block"
	"tandem/node/engine"
)

// Options describes a fake model. The zero value is a chat model with 4 full
// contexts of 4,096 tokens that computes in no time.
type Options struct {
	Context    int // tokens of one sequence; 0: 4096
	Batch      int // 0: 512
	MicroBatch int // 0: Batch
	Sequences  int // 0: 16
	ChunkMin   int // see engine.Info

	// KVPool limits the rows of all sequences; exceeding it is a fault. With Unified, copied
	// rows count once.
	KVPool  int
	Unified bool

	// Weights identifies the model. Fakes that differ in it babble differently, and each finds
	// the KV of the other wrong.
	Weights uint64

	// Script answers a prompt, given as text with its control tokens. If it is nil
	// or returns false the model babbles.
	Script func(prompt string) (answer string, ok bool)
	// EndOdds makes babbling end after EndOdds tokens on average; 0: never.
	EndOdds int
	// Grammar refuses grammars; its error becomes a *engine.GrammarError. Nil
	// accepts all.
	Grammar func(gbnf string) error

	// StepTime and TokenTime are slept in every Decode: once, and per token.
	StepTime, TokenTime time.Duration
	// ExportTime is slept in every Export.
	ExportTime time.Duration
	// BatchTime, if set, is slept in addition. Pipeline stages do not divide it.
	BatchTime func(*engine.Batch) time.Duration
	// KVLayers sets the size of exported KV: 32 bytes per token for each. 0: one.
	KVLayers int
	// Layers, if at least 2, makes a whole model with rows an engine.RangeBackend. With WrongRanges
	// it computes them wrongly.
	Layers      int
	WrongRanges bool
	// CutWidth, unless 0, is the number of activations of a token between two ranges.
	CutWidth int
	// FailDecode is asked before step n = 1, 2, ... with its batch; what it returns
	// is returned. The KV of the batch's sequences is spoilt then.
	FailDecode func(n int, b *engine.Batch) error
	// FailSample is asked before the draw for position pos of a sequence whose
	// prompt is given.
	FailSample func(prompt []engine.Token, pos int) error

	// Miscompute is asked before each row of the token Fragile; true makes that row wrong. If it is set,
	// wrong KV after that token yields garbage, but is no fault.
	Miscompute func() bool

	// FailImport is asked before import n = 1, 2, ...
	FailImport func(n int) error

	Recurrent bool // Remove only works on whole sequences, rows cannot be moved
	Pooled    bool // an embedding model; vectors have 8 numbers
	Ranks     bool // with Pooled: a reranker

	// StateBytes makes a Recurrent model an engine.Checkpointer whose attention rows can be
	// exported and imported. It is a multiple of 4, at least 32.
	StateBytes  int
	NoAttention bool // with StateBytes: there are no rows, and Held does not know restored tokens
	Rollback    int  // with Recurrent: Remove drops up to so many positions

	// Whole makes a model without StateBytes an engine.SequenceSaver whose rows cannot be moved.
	// TokenBytes is at least 12. A pipeline stage ignores it.
	Whole engine.WholeStates

	ChatTemplate string // "": ChatML
}

func (o Options) stepTime(tokens int) time.Duration {
	return o.StepTime + time.Duration(tokens)*o.TokenTime
}

// chatML is the template that a fake model has by default.
const chatML = `{% for message in messages %}<|im_start|>{{ message['role'] }}
{{ message['content'] }}<|im_end|>
{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant
{% endif %}`

// Fragile is the token to which Options.Miscompute applies.
const Fragile = '~'

// embeddingWidth is the length of a fake vector.
const embeddingWidth = 8

// maxFaults bounds the list of faults: the first ones tell what went wrong.
const maxFaults = 20

// Backend is a fake model. Make one with New or Load.
type Backend struct {
	options  Options
	part     part
	info     engine.Info
	pieces   [vocabSize][]byte
	samplers atomic.Int64
	busy     atomic.Bool // a call that only the owner may make is in progress

	mu struct {
		sync.Mutex
		kv             kv
		states         []uint64 // hash after each entry of the last batch
		logits         []bool   // of the last batch
		steps, imports int
		closed         bool
		faults         []error
	}
}

// New makes a fake model.
func New(o Options) *Backend {
	setDefault(&o.Context, 4096)
	setDefault(&o.Batch, 512)
	setDefault(&o.MicroBatch, o.Batch)
	setDefault(&o.Sequences, 16)
	setDefault(&o.KVLayers, 1)
	if o.ChatTemplate == "" {
		o.ChatTemplate = chatML
	}
	b := &Backend{options: o}
	b.info = engine.Info{
		Architecture: "fake", Description: "fake 1K F16", Parameters: 1000, SizeBytes: 2000,
		ContextTrain: o.Context, Context: o.Context, Batch: o.Batch, MicroBatch: o.MicroBatch, Sequences: o.Sequences,
		Layers: 1, Embedding: embeddingWidth, Pooled: o.Pooled, Ranks: o.Ranks, CanCut: !o.Recurrent, Recurrent: o.Recurrent,
		KVType: "f16", Threads: 1, ChatTemplate: o.ChatTemplate, StateBytes: o.StateBytes, Rollback: o.Rollback, ChunkMin: o.ChunkMin,
	}
	if o.Whole.Used() && !o.Pooled {
		b.info.Whole = o.Whole
	} else if !o.Recurrent && !o.Pooled || o.StateBytes > 0 && !o.NoAttention {
		b.info.KV = block.Shape{Layers: slices.Repeat(rowShape.Layers, o.KVLayers)}
	}
	b.describeRanges()
	b.info.KVPool = o.KVPool
	b.info.Unified = o.Unified
	b.info.SharesPrefixes = o.Unified && len(b.info.KV.Layers) > 0
	for t := range vocabSize {
		b.pieces[t] = Vocab{}.Piece(t, false)
	}
	b.mu.kv = newKV(o.Context, o.Sequences)
	b.mu.kv.miscompute = o.Miscompute
	b.mu.kv.layers = o.KVLayers
	b.mu.kv.origin = mix(o.Weights)
	return b
}

func setDefault(v *int, d int) {
	if *v == 0 {
		*v = d
	}
}

// Vocab is the byte-level vocabulary.
func (b *Backend) Vocab() engine.Vocab { return Vocab{} }

// Info describes the fake.
func (b *Backend) Info() engine.Info { return b.info }

// own locks the state for a call that only the owner may make; release ends it.
func (b *Backend) own(call string) {
	alone := b.busy.CompareAndSwap(false, true)
	b.mu.Lock()
	if !alone {
		b.faultLocked("%s while another call ran", call)
	}
	if b.mu.closed {
		b.faultLocked("%s after Close", call)
	}
}

func (b *Backend) release() {
	b.mu.Unlock()
	b.busy.Store(false)
}

// faultLocked records a misuse and returns it as an error.
func (b *Backend) faultLocked(format string, args ...any) error {
	err := fmt.Errorf("enginetest: "+format, args...)
	if len(b.mu.faults) < maxFaults {
		b.mu.faults = append(b.mu.faults, err)
	}
	return err
}

// Decode adds the batch's rows. Positions that do not continue their sequence are
// a fault and an error.
func (b *Backend) Decode(batch *engine.Batch) error {
	b.own("Decode")
	defer b.release()
	if !b.part.isWhole() {
		return b.faultLocked("Decode of a part of a model")
	}
	return b.decode(batch)
}

// decode is called between own and release.
func (b *Backend) decode(batch *engine.Batch) error { return b.decodeSide(batch, neither, 1) }

// decodeSide takes a share of the time of a whole step.
func (b *Backend) decodeSide(batch *engine.Batch, s side, share float64) error {
	b.mu.steps++
	if n := batch.Len(); n == 0 || n > b.info.Batch {
		return b.faultLocked("batch of %d tokens, allowed 1 ... %d", n, b.info.Batch)
	}
	d := b.options.stepTime(batch.Len())
	if b.options.BatchTime != nil {
		d += b.options.BatchTime(batch)
	}
	if d > 0 {
		b.mu.Unlock() // inspecting a step in progress must not block
		time.Sleep(time.Duration(share * float64(d)))
		b.mu.Lock()
	}
	if err := b.failure(batch); err != nil {
		return err
	}
	if err := b.mu.kv.check(batch); err != nil {
		return b.faultLocked("Decode: %w", err)
	}
	if b.mu.kv.incomplete(batch, s) {
		return b.faultLocked("Decode of a sequence that lacks a range of layers")
	}
	b.mu.states = b.mu.states[:0]
	b.mu.logits = append(b.mu.logits[:0], batch.Logits...)
	b.mu.kv.add(batch, func(state uint64) { b.mu.states = append(b.mu.states, state) })
	return b.checkPool("Decode")
}

func (b *Backend) checkPool(call string) error {
	if b.info.KVPool == 0 {
		return nil
	}
	if rows := b.mu.kv.rows(b.info.SharesPrefixes); rows > b.info.KVPool {
		return b.faultLocked("%s leaves %d rows in a pool of %d", call, rows, b.info.KVPool)
	}
	return nil
}

// failure asks the test whether this step fails.
func (b *Backend) failure(batch *engine.Batch) error {
	if b.options.FailDecode == nil {
		return nil
	}
	err := b.options.FailDecode(b.mu.steps, batch)
	if err != nil {
		b.mu.kv.scramble(batch)
	}
	return err
}

// Embedding hashes the rows of seq into a vector.
func (b *Backend) Embedding(seq engine.SeqID) ([]float32, error) {
	b.own("Embedding")
	defer b.release()
	if !b.info.Pooled {
		return nil, b.faultLocked("Embedding of a model that is not pooled")
	}
	state := b.mu.kv.state(seq)
	if b.info.Ranks {
		return []float32{float32(mix(state)>>40) / (1 << 24)}, nil
	}
	v := make([]float32, embeddingWidth)
	for i := range v {
		state = mix(state + 1)
		v[i] = float32(int64(state)>>40) / (1 << 20)
	}
	return v, nil
}

// Remove drops positions; a recurrent model only drops whole sequences.
func (b *Backend) Remove(seq engine.SeqID, from int) bool {
	b.own("Remove")
	defer b.release()
	if b.info.Recurrent && from > 0 && from < len(b.mu.kv.sequences[seq])-b.info.Rollback {
		return false
	}
	b.mu.kv.truncate(seq, from)
	return true
}

// Copy copies rows. What a real cache could not do is a fault.
func (b *Backend) Copy(src, dst engine.SeqID, n int) error {
	b.own("Copy")
	defer b.release()
	lacksState := b.info.Recurrent && n != len(b.mu.kv.sequences[src])
	if len(b.info.KV.Layers) == 0 || lacksState && !b.info.SharesPrefixes {
		return b.faultLocked("Copy of rows that cannot be moved")
	}
	if err := b.mu.kv.copy(src, dst, n); err != nil {
		return b.faultLocked("Copy(%d, %d, %d): %w", src, dst, n, err)
	}
	if lacksState {
		b.mu.kv.skew[dst] = skew{pos: n, by: missingState}
	}
	return b.checkPool("Copy")
}

// Export writes rows.
func (b *Backend) Export(seq engine.SeqID, from, to int, dst []byte) error {
	time.Sleep(b.options.ExportTime)
	b.own("Export")
	defer b.release()
	if err := b.mu.kv.export(seq, from, to, dst); err != nil || len(b.info.KV.Layers) == 0 {
		return b.faultLocked("Export(%d, %d, %d, %d bytes): %w", seq, from, to, len(dst), errRows)
	}
	return nil
}

// Import adds to the rows of a sequence, or replaces them.
func (b *Backend) Import(seq engine.SeqID, from int, blocks []engine.Rows) error {
	b.own("Import")
	defer b.release()
	if err := b.failImport(seq); err != nil {
		return err
	}
	if b.info.StateBytes > 0 {
		b.mu.kv.truncate(seq, from)
	}
	if err := b.mu.kv.restore(seq, from, blocks); err != nil || len(b.info.KV.Layers) == 0 {
		return b.faultLocked("Import(%d, %d, %d blocks): %w", seq, from, len(blocks), errRows)
	}
	if b.info.Recurrent {
		b.mu.kv.skew[seq] = skew{pos: len(b.mu.kv.sequences[seq]), by: missingState}
	}
	return b.checkPool("Import")
}

// failImport asks the test whether this import fails.
func (b *Backend) failImport(seq engine.SeqID) error {
	b.mu.imports++
	if b.options.FailImport == nil {
		return nil
	}
	err := b.options.FailImport(b.mu.imports)
	if err != nil {
		b.mu.kv.truncate(seq, 0)
	}
	return err
}

// Close ends the model. Samplers that are still open are a fault.
func (b *Backend) Close() {
	b.own("Close")
	defer b.release()
	if n := b.samplers.Load(); n != 0 {
		b.faultLocked("%d samplers open at Close", n)
	}
	b.mu.closed = true
}

// Held returns the tokens whose rows a sequence holds.
func (b *Backend) Held(seq engine.SeqID) []engine.Token {
	b.mu.Lock()
	defer b.mu.Unlock()
	rows := b.mu.kv.sequences[seq]
	tokens := make([]engine.Token, len(rows))
	for i, r := range rows {
		tokens[i] = r.token
	}
	return tokens
}

// Rows counts the rows of all sequences, as Info.KVPool does.
func (b *Backend) Rows() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.kv.rows(b.info.SharesPrefixes)
}

// Steps counts the calls of Decode.
func (b *Backend) Steps() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.steps
}

// Samplers is the number of samplers that are open.
func (b *Backend) Samplers() int { return int(b.samplers.Load()) }

// Closed tells whether Close was called.
func (b *Backend) Closed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.closed
}

// Faults joins what the engine did wrong, or returns nil.
func (b *Backend) Faults() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return errors.Join(slices.Clone(b.mu.faults)...)
}
