package node

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/engine/llama"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// target is a model that requests may name: on this machine, or on other nodes.
type target struct {
	models.Model
	here bool
}

// file tells models apart that nodes may call by different names.
func (t target) file() string { return cmp.Or(t.Digest, t.Name) }

// prompts tells what is computed of a model for other nodes from what it answers.
func (t target) prompts() string { return t.file() + " for others" }

// reader makes the tokens of prompts for one model, and knows how its answers look.
type reader struct {
	vocab   engine.Vocab
	format  *answerFormat
	context int // tokens of one request in a loaded engine; see use.room
	pooled  bool
}

// template is the one for a request.
func (r *reader) template(q *api.Request) *chat.Template {
	if len(q.Tools) > 0 && q.ToolChoice.Mode != "none" {
		return r.format.tools
	}
	return r.format.plain
}

// use is the hold of a request on its model: on the engine if that is loaded here,
// else on the vocabulary only, until the engine is wanted.
//
// To rule out deadlock between nodes, the engine is held only by the request's running
// sequences, which finish whatever other nodes do (see choiceGroup), and by the pin, which
// is dropped before the request waits for another node.
type use struct {
	node  *Node
	model target
	// reader is that of the engine if vocab is nil. Its vocabulary is there until the
	// prompts are placed, the rest for as long as it is wanted.
	reader *reader
	vocab  *openVocab

	// keepAlive is how long the model stays loaded afterwards; nil: as configured.
	keepAlive *time.Duration

	noDiskCache bool // only nodes that honour the disk opt-out may serve the request
	need        int  // the context that the request should get; see require

	// The hold taken by engine. It belongs to the request's own goroutine.
	pinned *loadedModel
	pin    func() // releases it

	own    sharedLease
	shared *sharedLease // replaces own for a choice forwarded by another node
}

// use begins to use a model. Where another node may answer, this one neither loads
// the model nor queues for its engine before it was chosen.
func (n *Node) use(ctx context.Context, m target) (*use, error) {
	if !m.here || !n.availableNow(m) && n.othersServe(m) {
		return n.useVocab(ctx, m)
	}
	u := &use{node: n, model: m}
	loaded, err := u.engine(ctx)
	if err != nil {
		return nil, err
	}
	return u.reading(&loaded.reader)
}

// reading completes a use with its reader, or releases it on error.
func (u *use) reading(r *reader) (*use, error) {
	var err error
	if u.reader, err = u.node.withTemplate(r, u.model); err != nil {
		u.release(nil)
		return nil, err
	}
	return u, nil
}

// useFor is use for a generation request. A very large one is probably refused, which
// should not cost a model load.
func (n *Node) useFor(ctx context.Context, m target, r *api.Request) (*use, error) {
	if !n.availableNow(m) && totalBytes(requestTexts(r)) > largeRequestBytes {
		return n.useVocab(ctx, m)
	}
	return n.use(ctx, m)
}

// availableNow reports whether the model's engine can probably be leased without waiting.
func (n *Node) availableNow(m target) bool { return n.isLoaded(m.Name) && n.pool.Waiting() == 0 }

// useVocab begins to use a model without its engine.
func (n *Node) useVocab(ctx context.Context, m target) (*use, error) {
	vocab, err := n.vocabs.open(ctx, m)
	if err != nil {
		return nil, err
	}
	u := &use{node: n, model: m, vocab: vocab}
	return u.reading(&vocab.reader)
}

// lease is the request's lease on this node's engine.
func (u *use) lease() *sharedLease {
	return cmp.Or(u.shared, &u.own)
}

// require sets the context that the request should get, before any choice is admitted. An
// engine that has to be reloaded for it is released.
func (u *use) require(need int) {
	u.need = need
	if u.pinned != nil && u.node.mustGrow(u.model.Model, u.pinned, need) {
		u.unpin()
	}
}

// needFor is the context for one sequence. By a failover it may have outgrown the request's.
func (u *use) needFor(r engine.Request) int {
	if length := len(r.Tokens) + len(r.Generated); len(r.Generated) > 0 && length >= u.need {
		return contextNeed(length, 0, 0)
	}
	return u.need
}

// hold returns this node's engine, loaded if need be, and an idempotent release function.
func (u *use) hold(ctx context.Context, need int) (*loadedModel, func(), error) {
	shared := u.lease()
	if need > u.need { // the engine that the other choices hold may be too small
		shared = &sharedLease{}
	}
	e, err := shared.hold(ctx, func() (*engine.Lease, error) {
		lease, err := u.node.acquire(ctx, u.model.Model, need)
		if err == nil {
			u.node.store.Used(u.model.Name)
		}
		return lease, err
	})
	if err != nil {
		return nil, nil, err
	}
	return u.node.loaded(e), sync.OnceFunc(func() { shared.release(u.keepAlive) }), nil
}

// engine is the engine of this node, loaded if need be and pinned until unpin or release.
func (u *use) engine(ctx context.Context) (*loadedModel, error) {
	loaded, release, err := u.hold(ctx, u.need)
	if err != nil {
		return nil, err
	}
	u.unpin()
	u.pinned, u.pin = loaded, release
	return loaded, nil
}

// unpin leaves the engine to the request's running sequences, if there are any.
func (u *use) unpin() {
	if u.pin != nil {
		u.pin()
		u.pinned, u.pin = nil, nil
	}
}

// room is how many tokens a request may have: as many as the node with the most takes.
func (u *use) room() int {
	others := u.node.peers.room(u.model)
	if u.model.here {
		return max(u.node.offer(u.model.Model).limit, others)
	}
	return cmp.Or(others, api.MaxPromptTokens) // with no node left, placement says so
}

// loadTime is how long the request waited for the model to be loaded.
func (u *use) loadTime() time.Duration { return u.lease().loadTime() }

// release ends the use, after its sequences; keepAlive is how long a pinned engine stays.
func (u *use) release(keepAlive *time.Duration) {
	u.keepAlive = keepAlive
	u.unpin()
	if u.vocab != nil {
		u.node.vocabs.close(u.vocab)
		u.vocab = nil
	}
}

// loadOnly loads a model without asking it anything; with a keepAlive of 0 it unloads
// it. need is the context that it should get; 0: any.
func (n *Node) loadOnly(ctx context.Context, m target, keepAlive *time.Duration, need int) error {
	if !m.here {
		return n.loadThere(ctx, m, keepAlive, need)
	}
	if keepAlive != nil && *keepAlive == 0 {
		return n.unload(ctx, m.Name)
	}
	lease, err := n.acquire(ctx, m.Model, need)
	if err != nil {
		return err
	}
	lease.Release(keepAlive)
	return nil
}

// VocabReader is a model of which only the vocabulary is in memory; llama.Reader is
// one.
type VocabReader interface {
	Vocab() engine.Vocab
	ChatTemplate() string
	ContextTrain() int
	Pooled() bool
	Close()
}

func openReader(path string) (VocabReader, error) { return llama.OpenReader(path) }

// vocabsMax is how many vocabularies of models stay in memory that are not loaded:
// some MiB each.
const vocabsMax = 8

// vocabs are the vocabularies of models that this node has not loaded.
type vocabs struct {
	node *Node

	mu struct {
		sync.Mutex
		open  []*openVocab // those used last at the end
		ended bool
	}
}

// openVocab is one vocabulary and who uses it.
type openVocab struct {
	key    string
	uses   int // guarded by vocabs.mu
	ready  chan struct{}
	err    error // set before ready is closed
	reader reader
	source VocabReader
}

// open gives the vocabulary of a model, reading it if need be; close gives it back.
func (v *vocabs) open(ctx context.Context, m target) (*openVocab, error) {
	key := m.Digest + " " + m.Name
	v.mu.Lock()
	var o *openVocab
	for i, have := range v.mu.open {
		if have.key == key {
			o = have
			v.mu.open = append(append(v.mu.open[:i], v.mu.open[i+1:]...), o)
			break
		}
	}
	if o == nil {
		if v.mu.ended {
			v.mu.Unlock()
			return nil, errStopping
		}
		o = &openVocab{key: key, uses: 1, ready: make(chan struct{})} // one use is the reading
		v.mu.open = append(v.mu.open, o)
		v.trimLocked()
		v.node.goFunc(func() { v.read(o, m) })
	}
	o.uses++
	v.mu.Unlock()
	select {
	case <-o.ready:
		if o.err != nil {
			v.close(o)
			return nil, o.err
		}
		return o, nil
	case <-ctx.Done():
		v.close(o)
		return nil, context.Cause(ctx)
	}
}

// read loads one vocabulary, from the model's file or from its head.
func (v *vocabs) read(o *openVocab, m target) {
	defer v.close(o)
	defer close(o.ready)
	o.err = o.load(v.node, m)
	if o.err != nil {
		v.mu.Lock()
		v.forgetLocked(o)
		v.mu.Unlock()
	}
}

func (o *openVocab) load(n *Node, m target) error {
	path := m.Path
	if !m.here {
		var err error
		if path, err = n.headOf(n.stopping, m); err != nil {
			return err
		}
	}
	source, err := n.cfg.OpenReader(path)
	if err != nil {
		return err
	}
	var metadata map[string]any
	if file, err := gguf.Open(path); err == nil {
		metadata = file.Metadata
	}
	format, err := newAnswerFormat(source.Vocab(), source.ChatTemplate(), metadata)
	if err != nil {
		source.Close()
		return err
	}
	o.source, o.reader = source, reader{vocab: source.Vocab(), format: format, pooled: source.Pooled()}
	return nil
}

// close ends one use.
func (v *vocabs) close(o *openVocab) {
	v.mu.Lock()
	defer v.mu.Unlock()
	o.uses--
	v.trimLocked()
}

// trimLocked frees the vocabularies that are used by nobody and too many.
func (v *vocabs) trimLocked() {
	limit := vocabsMax
	if v.mu.ended {
		limit = 0
	}
	for i := 0; i < len(v.mu.open) && len(v.mu.open) > limit; {
		if o := v.mu.open[i]; o.uses == 0 {
			v.forgetLocked(o)
		} else {
			i++
		}
	}
}

// forgetLocked takes a vocabulary out of the list, and frees it if nobody uses it.
func (v *vocabs) forgetLocked(o *openVocab) {
	for i, have := range v.mu.open {
		if have == o {
			v.mu.open = append(v.mu.open[:i], v.mu.open[i+1:]...)
			break
		}
	}
	if o.uses == 0 && o.source != nil {
		o.source.Close()
		o.source = nil
	}
}

// end frees all vocabularies as soon as nobody uses them.
func (v *vocabs) end() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.ended = true
	v.trimLocked()
}

// errStopping refuses what comes after the node began to stop.
var errStopping = errors.New("the node is stopping")
