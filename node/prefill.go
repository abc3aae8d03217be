package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/xfer"
)

// servicePrefill computes a prompt for another node, which pulls its blocks meanwhile.
const servicePrefill = "kv/prefill"

// prefillCall asks for the KV of the first tokens of a prompt.
type prefillCall struct {
	Model       string            `json:"model"`
	Digest      string            `json:"digest"` // of the model's file
	Fingerprint block.Fingerprint `json:"fingerprint"`
	Label       string            `json:"label"`
	Salt        string            `json:"salt,omitempty"`
	Tokens      []engine.Token    `json:"tokens"`
	NoDiskCache bool              `json:"no_disk_cache,omitempty"`
}

// prefillPart is one message of the node that computes: accepted or refused, and at
// the end done.
type prefillPart struct {
	Accepted bool         `json:"accepted,omitempty"`
	Refused  string       `json:"refused,omitempty"`
	Outcome  xfer.Outcome `json:"outcome,omitempty"` // with Refused: what kind of refusal it is
	Done     bool         `json:"done,omitempty"`
}

// refusedPrefill says why a prompt is not computed here.
func refusedPrefill(err error) prefillPart {
	part := prefillPart{Refused: err.Error(), Outcome: xfer.PullRefused}
	var known *xfer.PullError
	var said *api.Error
	switch {
	case errors.As(err, &known):
		part.Refused, part.Outcome = known.Err.Error(), known.Outcome
	case errors.As(refusal("", err), &said) && (said.Status == http.StatusTooManyRequests || said.Status == http.StatusServiceUnavailable):
		part.Outcome = xfer.PullBusy
	}
	return part
}

// lending counts the prompts that are computed for other nodes.
type lending struct {
	mu      sync.Mutex
	running int
	none    chan struct{} // closed while there are none
}

func newLending() *lending {
	l := &lending{none: make(chan struct{})}
	close(l.none)
	return l
}

func (l *lending) begin() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running++; l.running == 1 {
		l.none = make(chan struct{})
	}
}

func (l *lending) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running--; l.running == 0 {
		close(l.none)
	}
}

func (l *lending) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.running
}

// over is closed when no prompt is computed any more: blocks that have not come by then
// could not be kept, and whoever waits for them computes them sooner.
func (l *lending) over() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.none
}

// servePrefill computes a prompt. It ends with the stream.
func (n *Node) servePrefill(ctx context.Context, s *xfer.Stream) error {
	data, err := xfer.ReadMessage(s, callMax)
	if err != nil {
		return err
	}
	c, err := decodePrefill(data)
	if err != nil {
		return err
	}
	if n.stopping.Err() != nil {
		return writeJSON(s, prefillPart{Refused: movedStopping, Outcome: xfer.PullRefused})
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(n.requests, func() { cancel(errMoved) })()
	n.prefills.begin()
	defer n.prefills.end()
	u := &use{node: n}
	defer u.release(nil)
	seq, blocks, err := n.beginPrefill(ctx, u, c)
	if err != nil {
		return writeJSON(s, refusedPrefill(err))
	}
	defer func() {
		blocks.awaited.Store(false)
		seq.Cancel()
		seq.Wait()
	}()
	if err := writeJSON(s, prefillPart{Accepted: true}); err != nil {
		return err
	}
	for err == nil {
		_, err = seq.Next(ctx)
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	n.workload.lent(u.model.Name, seq.Result())
	select {
	case <-blocks.closed: // the export may lag behind the prefill
		return writeJSON(s, prefillPart{Done: true})
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// beginPrefill hands the prompt to the engine. What this node lacks it may fetch, but
// not have computed by a third.
func (n *Node) beginPrefill(ctx context.Context, u *use, c prefillCall) (*engine.Sequence, *sequenceBlocks, error) {
	loaded, err := n.engineForPrefill(ctx, u, call{Model: c.Model, Digest: c.Digest, Request: engine.Request{Tokens: c.Tokens, MaxTokens: 1}})
	if err != nil {
		return nil, nil, err
	}
	kept, err := waitKept(ctx, c.Model, loaded) // it may have been loaded this moment
	if err != nil {
		return nil, nil, err
	}
	if kept.fingerprint != c.Fingerprint {
		return nil, nil, &xfer.PullError{Outcome: xfer.PullMismatch, Err: errors.New("compare --kv-type, --block, --ctx of long-context models, and versions")}
	}
	deliverable := n.keeper.store.Capacity(retention(c.NoDiskCache)) / int64(kept.shape.Bytes()) // older nodes ask for more
	r := engine.Request{Label: c.Label, Tokens: c.Tokens[:min(int64(len(c.Tokens))-1, deliverable)+1], MaxTokens: 1,
		Sampling: engine.Sampling{TopLogprobs: -1, IgnoreEOS: true}, Salt: c.Salt, NoDiskCache: c.NoDiskCache}
	blocks := n.openBlocks(u.model, loaded, &r, false)
	blocks.awaited.Store(true)
	seq, err := loaded.engine.Submit(ctx, r)
	return seq, blocks, err
}

func decodePrefill(data []byte) (prefillCall, error) {
	var c prefillCall
	if err := json.Unmarshal(data, &c); err != nil {
		return c, fmt.Errorf("a call for a prefill that is no JSON: %w", err)
	}
	if len(c.Tokens) < 1 {
		return c, errors.New("a call for a prefill without tokens")
	}
	return c, checkNames(c.Model, c.Digest, c.Label, c.Salt)
}

// computeThere has the prompt of a way computed by its source until ctx ends.
// accepted is called once, when that has begun, or there is an error.
func (n *Node) computeThere(ctx context.Context, w *kvWay, accepted func()) error {
	s, err := n.peers.link.OpenBound(ctx, w.fetch.From, noDiskService(servicePrefill, w.retention == kvstore.RAMOnly))
	if err != nil {
		return err
	}
	defer s.Close()
	tokens := w.tokens[:min(len(w.tokens), w.tokensThen()+1)] // its last token is computed for the logits
	if err := writeJSON(s, prefillCall{Model: w.model.Name, Digest: w.model.Digest, Fingerprint: w.kept.fingerprint, Label: w.label, Salt: w.tenant, Tokens: tokens,
		NoDiskCache: w.retention == kvstore.RAMOnly}); err != nil {
		return err
	}
	return followPrefill(s, accepted)
}

// followPrefill reads what the node that computes says: that it begins, and then that
// it has done so.
func followPrefill(r io.Reader, accepted func()) error {
	for begun := false; ; {
		var part prefillPart
		err := readJSON(r, answerMax, &part)
		switch {
		case err != nil:
			return err
		case part.Refused != "":
			if !part.Outcome.Said() {
				part.Outcome = xfer.PullRefused
			}
			return &xfer.PullError{Outcome: part.Outcome, Err: errors.New(part.Refused)}
		case part.Accepted && !begun:
			begun = true
			accepted()
		case part.Done && begun:
			return nil
		default:
			return errors.New("it sent a message that means nothing")
		}
	}
}
