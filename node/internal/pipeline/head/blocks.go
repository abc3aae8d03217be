package head

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"

	"tandem/node/engine"
	"tandem/node/internal/pipeline/wire"
)

// restoreBytes is the KV that one frame restores on all stages together. Other requests wait
// for no more than that.
const restoreBytes = 64 << 20

// restoreLead enlarges that to so many prefill chunks. Frames alternate with the chunks of other
// requests, so a smaller one would make a restore slower than prefill.
const restoreLead = 8

// blocks is the engine.BlockStream of one request. KV never reaches the head: in place of
// rows, the engine passes a ticket between blocks and Backend, which turns it into a frame.
type blocks struct {
	backend   *Backend
	handle    uint64
	request   wire.Request
	cached    int // tokens that every stage can restore
	checked   int // tokens that need no spot check; -1: a stage is too old for one
	discarded bool
	stored    int  // tokens that need no export
	stateSent bool // Next has returned the state of a checkpoint
}

const ticketBytes = 16

// ticket encodes a request's handle with the end of its restore, or with a snapshot's id.
func ticket(handle, value uint64) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, handle), value)
}

func parseTicket(data []byte) (handle, value uint64, err error) {
	if len(data) != ticketBytes {
		return 0, 0, errors.New("the KV of a pipeline stays on its stages")
	}
	return binary.LittleEndian.Uint64(data), binary.LittleEndian.Uint64(data[8:]), nil
}

// Attach announces a request to all stages and connects it with their prefix caches.
func (b *Backend) Attach(r *engine.Request) {
	k := b.openBlocks(wire.Request{Tenant: r.Salt, Tokens: slices.Concat(r.Tokens, r.Generated), NoDisk: r.NoDiskCache, Background: r.Background})
	r.Blocks, r.Kept = k, k.cached
}

// AttachBackground implements runner.Pipeline.
func (b *Backend) AttachBackground(r *engine.Request, recall func()) {
	b.recall.Store(&recall)
	b.Attach(r)
}

func (b *Backend) openBlocks(request wire.Request) *blocks {
	k := &blocks{backend: b, handle: b.handles.Add(1), request: request, cached: len(request.Tokens)}
	replies := make([]wire.Reply, len(b.stages))
	var calls sync.WaitGroup
	for i, s := range b.stages {
		calls.Go(func() { replies[i], _ = b.call(s, wire.Call{Handle: k.handle, Request: &request}) }) // a failure is a miss
	}
	calls.Wait()
	for _, reply := range replies[b.helpers:] {
		k.cached = max(0, min(k.cached, reply.Cached))
	}
	k.checked = checkedTokens(replies, b.helpers, k.cached)
	return k
}

// Resumable implements engine.Resumer. The head does not know how much each stage can hold.
func (k *blocks) Resumable(int) bool { return k.backend.noCache == "" }

// Resume implements engine.Resumer.
func (k *blocks) Resume(tokens []engine.Token) engine.Blocks {
	request := k.request
	request.Tokens = tokens
	return k.backend.openBlocks(request)
}

func (k *blocks) Start(func()) {}

func (k *blocks) Size() int { return k.backend.options.Settings.Block }

func (k *blocks) Restorable() (rows []engine.Rows, tokens, soon int) { return nil, 0, k.cached }

func (k *blocks) Next(from, to int) (rows []engine.Rows, more bool) {
	if from >= to {
		if info := &k.backend.info; (info.StateBytes > 0 || info.Whole.Used()) && !k.stateSent {
			k.stateSent, rows = true, []engine.Rows{{Data: k.backend.storedTicket(k.handle, k.backend.handles.Add(1))}}
		}
		return rows, false
	}
	piece := max(1, restoreBytes/max(1, k.Size()*k.backend.info.KV.Bytes()), restoreLead*k.backend.lastStep/k.Size()) * k.Size()
	return []engine.Rows{{Tokens: min(piece, to-from), Data: ticket(k.handle, uint64(to))}}, true
}

func (k *blocks) Restored(tokens int) (elsewhere int) {
	k.stored = tokens
	if restored := k.backend.options.Restored; restored != nil && k.checked >= 0 {
		restored(k.backend, k.request, tokens, k.checked < min(tokens, k.cached))
	}
	return 0
}

func (k *blocks) Room(_ []engine.Token, _, to int) []byte {
	if to <= k.stored || k.backend.noCache != "" {
		return nil
	}
	return ticket(k.handle, 0)
}

func (k *blocks) Kept(bool) {}

// Backlogged is false, because each stage has its own backlog.
func (k *blocks) Backlogged() bool { return false }

func (k *blocks) Awaited() bool { return false }

// Discard has the stages delete what the request has stored, once it ends.
func (k *blocks) Discard() { k.discarded = true }

func (k *blocks) Close() {
	k.backend.post(&wire.Frame{Op: wire.OpRelease, Handle: k.handle, Discard: k.discarded})
}

// Export has every stage put its rows into its own prefix cache, without waiting for that.
func (b *Backend) Export(seq engine.SeqID, from, to int, dst []byte) error {
	handle, _, err := parseTicket(dst)
	if err == nil {
		b.post(&wire.Frame{Op: wire.OpExport, Handle: handle, Seq: seq, From: from, To: to})
	}
	return err
}

// Import has every stage restore its rows from its own prefix cache.
func (b *Backend) Import(seq engine.SeqID, from int, pieces []engine.Rows) error {
	if from == 0 {
		b.Remove(seq, 0)
	}
	for _, p := range pieces {
		handle, end, err := parseTicket(p.Data)
		if err == nil {
			err = b.roundTrip(&wire.Frame{Op: wire.OpRestore, Handle: handle, Seq: seq, From: from, To: from + p.Tokens, End: int(end)})
		}
		if err != nil {
			b.Remove(seq, 0)
			return err
		}
		from += p.Tokens
	}
	b.slots[seq] = slot{from, from}
	return nil
}
