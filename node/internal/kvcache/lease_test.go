package kvcache

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/xfer"
)

// TestLentBlocks: no more bytes are lent at once than may be; who comes next waits for
// its turn without holding anything, or hears that this node is full. What is given back
// twice counts once.
func TestLentBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shape := block.Shape{Layers: []block.Layer{{K: block.Row{Type: block.F16, Values: 32}, V: block.Row{Type: block.F16, Values: 32}}}}
		store, err := kvstore.Open(kvstore.Options{RAMBytes: 1 << 20, Shapes: func(block.Fingerprint) (block.Shape, bool) { return shape, true }})
		if err != nil {
			t.Fatal(err)
		}
		id := func(i int) block.ID { return block.ID{byte(i + 1)} }
		for i := range 3 {
			h := block.Header{ID: id(i), Parent: block.ID{100}, Count: 1, Tokens: []block.Token{block.Token(i)}, PayloadBytes: shape.Bytes()}
			if i > 0 {
				h.Parent, h.Start = id(i-1), i
			}
			h.Digest = h.Sum(make([]byte, shape.Bytes()))
			in, err := store.Incoming(h)
			if err != nil {
				t.Fatal(err)
			}
			clear(in.Bytes())
			if err := in.Verify(); err != nil {
				t.Fatal(err)
			}
			ref, err := in.Insert()
			if err != nil {
				t.Fatal(err)
			}
			ref.Release()
		}
		loans := newKVLoans(lendShare*2*int64(shape.Bytes()), 20*time.Millisecond) // two blocks
		h := kvHolder{cache: &Cache{Store: store, loans: loans}, lends: NewPrefills()}
		take := func(ctx context.Context, i int) (xfer.HeldBlock, error) { return h.Take(ctx, time.Now(), id(i)) }
		var held []xfer.HeldBlock
		for i := range 2 {
			b, err := take(t.Context(), i)
			if err != nil {
				t.Fatal(err)
			}
			held = append(held, b)
		}
		var full *xfer.PullError
		if _, err := take(t.Context(), 2); !errors.As(err, &full) || full.Outcome != xfer.PullBusy {
			t.Errorf("a third block: %v", err)
		}
		loans.wait = time.Minute
		third := make(chan error, 1)
		go func() {
			b, err := take(t.Context(), 2)
			if err == nil {
				b.Release()
			}
			third <- err
		}()
		held[0].Release()
		held[0].Release()
		if err := <-third; err != nil {
			t.Errorf("after one came back: %v", err)
		}
		held[1].Release()
		if lent := loans.blocks.Load(); lent != 0 || !loans.room.TryAcquire(loans.most) {
			t.Errorf("%d blocks are still lent", lent)
		}
		if err := store.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if held := store.Stats().Arena.Bufs; held != 0 {
			t.Errorf("%d blocks are held after the end", held)
		}
	})
}
