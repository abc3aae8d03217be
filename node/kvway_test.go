package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/xfer"
)

// TestFollowPrefill: whatever the node that computes says, whoever waits for its
// beginning hears of that once, or gets an error.
func TestFollowPrefill(t *testing.T) {
	for _, c := range []struct {
		said    []prefillPart
		begun   int
		problem string
		outcome xfer.Outcome
	}{
		{said: []prefillPart{{Accepted: true}, {Done: true}}, begun: 1},
		{said: []prefillPart{refusedPrefill(&engine.QueueFullError{})}, problem: "full", outcome: xfer.PullBusy},
		{said: []prefillPart{refusedPrefill(&xfer.PullError{Outcome: xfer.PullMismatch, Err: errors.New("q8_0")})}, problem: "q8_0", outcome: xfer.PullMismatch},
		{said: []prefillPart{refusedPrefill(errors.New("no such model"))}, problem: "no such model", outcome: xfer.PullRefused},
		{said: []prefillPart{{Refused: "of old"}}, problem: "of old", outcome: xfer.PullRefused},
		{said: []prefillPart{{Done: true}}, problem: "means nothing"},
		{said: []prefillPart{{Accepted: true}, {Accepted: true}}, begun: 1, problem: "means nothing"},
		{said: []prefillPart{{Accepted: true}}, begun: 1, problem: "EOF"},
	} {
		var stream bytes.Buffer
		for _, part := range c.said {
			data, err := json.Marshal(part)
			if err != nil {
				t.Fatal(err)
			}
			if err := xfer.WriteMessage(&stream, data); err != nil {
				t.Fatal(err)
			}
		}
		begun := 0
		err := followPrefill(&stream, func() { begun++ })
		if begun != c.begun || (err == nil) != (c.problem == "") || err != nil && !strings.Contains(err.Error(), c.problem) {
			t.Errorf("%+v: begun %d times, %v; want %d, %q", c.said, begun, err, c.begun, c.problem)
		}
		if c.outcome != 0 && xfer.PullFailure(err).Outcome != c.outcome {
			t.Errorf("%+v: %v; want %v", c.said, err, c.outcome)
		}
	}
}

// TestBlocksOfAClientThatLeaves: it leaves after the last block came, and before the
// engine hears of that. Nobody keeps the blocks.
func TestBlocksOfAClientThatLeaves(t *testing.T) {
	shape := block.Shape{Layers: []block.Layer{{K: block.Row{Type: block.F16, Values: 32}, V: block.Row{Type: block.F16, Values: 32}}}}
	store, err := kvstore.Open(kvstore.Options{RAMBytes: 1 << 20, Shapes: func(block.Fingerprint) (block.Shape, bool) { return shape, true }})
	if err != nil {
		t.Fatal(err)
	}
	h := block.Header{ID: block.ID{1}, Parent: block.ID{2}, Count: 1, Tokens: []block.Token{1}, PayloadBytes: shape.Bytes()}
	payload := make([]byte, shape.Bytes())
	h.Digest = h.Sum(payload)
	in, err := store.Incoming(h)
	if err != nil {
		t.Fatal(err)
	}
	clear(in.Bytes())
	if err := in.Verify(); err != nil {
		t.Fatal(err)
	}
	stream := newRestoreStream(&keptModel{keeper: &keeper{store: store}, shape: shape, size: 1}, 0, ModelRates{}.prefillCost, func() {})
	sink := kvSink{store: store, push: stream.push}
	if err := stream.fill(t.Context(), 1, restoreGrace, func(context.Context, int, int) error { return sink.Take(in) }); err != nil {
		t.Fatal(err)
	}
	stream.close()
	if err := store.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if held := store.Stats().Arena.Bufs; held != 0 {
		t.Errorf("%d blocks are held after the end", held)
	}
}
