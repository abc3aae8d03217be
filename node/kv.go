package node

import (
	"context"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/models/gguf"
)

// keeper keeps the KV blocks of all models of this node.
type keeper struct {
	store  *kvstore.Store
	key    block.Key
	models kvModels
	check  *kvChecker
	words  *kvWords // nil: they are not remembered, since tenants are to be kept apart
	shapes *kvShapes
	loans  *kvLoans
	disk   diskPace
}

// openKeeper opens the store in the data folder. Nil: --kv-ram is 0.
func (n *Node) openKeeper() (*keeper, error) {
	dir := filepath.Join(n.cfg.DataDir, "kv")
	if n.cfg.KVRAM == 0 {
		kvstore.RemoveDisk(dir, n.log)
		return nil, nil
	}
	k := &keeper{key: n.identity.BlockKey(), shapes: openShapes(filepath.Join(dir, shapesFile), n.log), loans: newKVLoans(n.cfg.KVRAM, lendWait)}
	k.check = newKVChecker(n.cfg.KVCheck)
	if len(n.keys) == 0 {
		k.words = newKVWords()
	}
	var err error
	k.store, err = kvstore.Open(kvstore.Options{Dir: dir, RAMBytes: n.cfg.KVRAM, DiskBytes: n.cfg.KVDisk, Busy: n.busy,
		Admission: n.cfg.KVTouches, Shapes: k.shapes.of, Key: k.key, Log: n.log, Events: n.kvEvent})
	if err != nil {
		return nil, fmt.Errorf("--kv-ram, --kv-disk: %w", err)
	}
	return k, nil
}

// busy tells that somebody waits for this node: for an answer, or its start.
func (n *Node) busy() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.running.Load() > 0 || n.mu.notReady != nil
}

// close writes what is only in memory and closes the store.
func (k *keeper) close() error {
	if k == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), saveTime)
	defer cancel()
	return k.store.Close(ctx)
}

// keptModel is how the blocks of one loaded model are named. A model whose rows
// cannot be kept has a reason instead.
type keptModel struct {
	keeper      *keeper
	fingerprint block.Fingerprint
	shape       block.Shape
	size        int // tokens of a block
	reason      string
	name        string       // of the model; set by learn
	vocab       engine.Vocab // set by learn
}

// engineFormat is the part of a fingerprint that says how this build computes: the
// commit of llama.cpp that go.mod pins, and the version of our way to read rows.
const engineFormat = "llama.cpp ec98e2002, rows 1"

// blockBytesMax bounds one block: above it, blocks have fewer tokens than --block.
const blockBytesMax = 64 << 20

// keep finds out how the blocks of a model are named. digest is the SHA-256 of its
// file, in hexadecimal: everything in the file that shapes KV is thereby said, and
// no setting of this node changes the values that it gives.
func (k *keeper) keep(info engine.Info, file gguf.Summary, metadata map[string]any, digest string, blockTokens int) *keptModel {
	m := &keptModel{keeper: k, shape: info.KV, size: blockTokens}
	raw, err := hex.DecodeString(digest)
	switch {
	case k == nil:
		m.reason = "--kv-ram is 0"
	case info.Pooled:
		m.reason = "models for embeddings keep nothing"
	case info.Recurrent:
		m.reason = "its state after a prefix cannot be taken apart by tokens (recurrent layers)"
	case len(info.KV.Layers) == 0:
		m.reason = "its KV rows cannot be read one by one"
	case err != nil || len(raw) != len(block.Traits{}.Model):
		m.reason = "the digest of its file is not known"
	}
	if m.reason != "" {
		return m
	}
	for m.size > 1 && m.size*info.KV.Bytes() > blockBytesMax {
		m.size /= 2
	}
	traits := block.Traits{Model: [32]byte(raw), Architecture: info.Architecture, Engine: engineFormat, Shape: info.KV, HeadK: file.KeyLength, HeadV: file.ValueLength,
		BlockTokens: m.size, FlashAttention: true, Causal: true, FullWindow: info.SlidingWindow > 0, LongRope: longRope(info, metadata)}
	if err := traits.Validate(); err != nil {
		m.reason = err.Error()
		return m
	}
	m.fingerprint = traits.Fingerprint()
	k.shapes.add(traits)
	return m
}

// longRope tells which of two sets of rope factors the engine uses, if the file has them:
// the context decides, however the file calls its way of scaling. A file that has them for
// contexts above and below another length names that length. So do some without them:
// their KV is then kept for each side, which costs a computation and never a wrong answer.
func longRope(info engine.Info, metadata map[string]any) block.LongRope {
	length, named := metadata[info.Architecture+".rope.scaling.original_context_length"]
	original := info.ContextTrain
	switch v := length.(type) {
	case uint32:
		original = int(v)
	case uint64:
		original = int(min(v, 1<<30))
	}
	switch {
	case info.Context > original:
		return block.LongRopeLong
	case named:
		return block.LongRopeShort
	}
	return block.LongRopeNone
}

// diskPace is how fast requests get kept blocks from disk.
type diskPace struct {
	mu             sync.Mutex
	bytes, seconds float64 // of what was read; earlier reads count less and less
}

// read notes what one request has read.
func (p *diskPace) read(bytes int64, took time.Duration) {
	const before = 0.75
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bytes, p.seconds = before*p.bytes+float64(bytes), before*p.seconds+took.Seconds()
}

// rate is in bytes/s; 0: nothing was read yet.
func (p *diskPace) rate() float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.seconds <= 0 {
		return 0
	}
	return p.bytes / p.seconds
}

// kvEvent tells of the tiers.
func (n *Node) kvEvent(e kvstore.Event) {
	what := ""
	switch e.(type) {
	case kvstore.BlockDamaged:
		what = "damaged"
	case kvstore.BlocksLost:
		what = "lost"
	case kvstore.DiskFailed:
		what = "disk_failed"
	case kvstore.DiskResumed:
		what = "disk_resumed"
	case kvstore.StoreClosed:
		what = "closed"
	}
	n.events.emit(KVTier{What: what, Detail: e})
}

// kvSample is the state of the tiers, for metrics and status.
func (n *Node) kvSample() kvstore.Stats {
	if n.keeper == nil {
		return kvstore.Stats{}
	}
	return n.keeper.store.Stats()
}

// keeps tells whether blocks of a loaded model are kept, or why they are not.
func (n *Node) keeps(name string) (bool, string) {
	n.mu.Lock()
	m := n.loadedLocked(name)
	n.mu.Unlock()
	if m == nil {
		return false, ""
	}
	kept := m.kept.Load()
	if kept == nil {
		return false, noDigestYet
	}
	return kept.reason == "", kept.reason
}
