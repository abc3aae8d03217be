package kvcache

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
)

// A source is awaited for as long as it beats prefill, however long that is.
func TestRestoreBudget(t *testing.T) {
	const blocks = 500 // 50 s of prefill
	for name, c := range map[string]struct {
		perBlock, within time.Duration
		want             error
	}{
		"faster than prefill": {90 * time.Millisecond, 45 * time.Second, nil},
		"slower than prefill": {time.Second, 14 * time.Second, errSlowerThanPrefill},
		"frozen":              {time.Hour, 13 * time.Second, errSlowerThanPrefill},
	} {
		synctest.Test(t, func(t *testing.T) {
			store, err := kvstore.Open(kvstore.Options{RAMBytes: 1 << 10})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close(t.Context())
			h := block.Header{ID: block.ID{1}, Parent: block.ID{2}, Count: 1, Tokens: []block.Token{1}, PayloadBytes: 64}
			w, _ := store.Reserve(h)
			w.Commit()
			s := &RestoreStream{blockTokens: 1, window: 1, cost: EstimatePrefill(100, 0), closed: true}
			begin := time.Now()
			err = s.Fill(t.Context(), blocks, restoreGrace, func(ctx context.Context, _, _ int) error {
				select {
				case <-time.After(c.perBlock):
				case <-ctx.Done():
				}
				return store.Read(ctx, []block.ID{h.ID}, s.push)
			})
			if took := time.Since(begin); !errors.Is(err, c.want) || took > c.within || err == nil && s.Next != blocks {
				t.Errorf("%s: %v after %s and %d blocks; want %v within %s", name, err, took, s.Next, c.want, c.within)
			}
		})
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
	stream := newRestoreStream(&Model{cache: &Cache{Store: store}, Shape: shape, BlockTokens: 1}, 0, EstimatePrefill(0, 0), func() {})
	sink := kvSink{store: store, trust: new(trust), push: stream.push}
	if err := stream.Fill(t.Context(), 1, restoreGrace, func(context.Context, int, int) error { return sink.Take(in) }); err != nil {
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
