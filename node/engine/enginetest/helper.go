package enginetest

import (
	"context"
	"errors"
	"slices"
	"sync"

	"tandem/node/engine"
)

// Helper is an engine.Helper for one request, on another engine of this process.
type Helper struct {
	Engine     *engine.Engine
	Cut, Chunk int
	LostAfter  int // pieces; 0: never

	cancel context.CancelFunc
	reader sync.WaitGroup
	pieces chan *engine.Piece
	ended  error // set before pieces is closed
	tokens int
	err    error
}

// Plan implements engine.Helper.
func (h *Helper) Plan() (cut, chunk int) { return h.Cut, h.Chunk }

// Start implements engine.Helper.
func (h *Helper) Start(o engine.Order, wake func()) {
	var ctx context.Context
	ctx, h.cancel = context.WithCancel(context.Background())
	h.pieces = make(chan *engine.Piece, len(o.Tokens)+1)
	h.reader.Go(func() {
		h.ended = h.read(ctx, o, wake)
		close(h.pieces)
		wake()
	})
}

func (h *Helper) read(ctx context.Context, o engine.Order, wake func()) error {
	f, err := h.Engine.Help(ctx, engine.Request{}, o)
	if err != nil {
		return err
	}
	defer f.Wait()
	defer h.cancel()
	for n := 0; n < h.LostAfter || h.LostAfter == 0; n++ {
		p, err := f.Next()
		if err != nil {
			return err
		}
		h.pieces <- &engine.Piece{Tokens: p.Tokens, Data: slices.Clone(p.Data), State: slices.Clone(p.State)}
		wake()
	}
	return errors.New("enginetest: the helper is lost")
}

// Next implements engine.Helper.
func (h *Helper) Next() (*engine.Piece, error) {
	select {
	case p, open := <-h.pieces:
		if !open {
			return nil, h.ended
		}
		return p, nil
	default:
		return nil, nil
	}
}

// Finish implements engine.Helper.
func (h *Helper) Finish() { h.cancel() }

// Close implements engine.Helper.
func (h *Helper) Close(tokens int, err error) {
	h.tokens = tokens
	h.err = err
	if h.cancel != nil {
		h.cancel()
	}
}

// Result waits for the other engine, and returns the arguments of Close. The request must have ended.
func (h *Helper) Result() (tokens int, err error) {
	h.reader.Wait()
	return h.tokens, h.err
}
