package engine

import (
	"context"
	"io"
	"slices"
)

// frontAhead is how many pieces a helper computes before they are read.
const frontAhead = 3

// Front is a helper's part in a shared prefill. It is a background request, so it ends with
// ErrGaveWay as soon as another one comes.
type Front struct {
	order    Order
	sequence *Sequence
	pieces   chan *Piece // one place is kept for a last state
	spare    chan *Piece
	lent     *Piece // to the caller of Next

	// The owner goroutine's.
	pos    int // tokens whose front is computed; the entry counts only complete rows
	failed bool
}

// Help computes the front for another engine. Of r it uses Label, Salt and Blocks, which supply the
// tokens up to o.From; it computes those that are not cached. It closes Blocks like Submit.
func (e *Engine) Help(ctx context.Context, r Request, o Order) (f *Front, err error) {
	if err := e.checkOrder(&o); err != nil {
		if r.Blocks != nil {
			r.Blocks.Close()
		}
		return nil, err
	}
	f = &Front{order: o, pieces: make(chan *Piece, frontAhead+1), spare: make(chan *Piece, frontAhead+2)}
	f.sequence, err = e.Submit(ctx, Request{Label: r.Label, Salt: r.Salt, Blocks: r.Blocks, Tokens: o.Tokens[:o.From+1], MaxTokens: 1,
		Sampling: Greedy(), Background: true, front: f})
	if err != nil {
		return nil, err
	}
	return f, nil
}

// Next waits for the next piece, which is valid until the next call. After the last one it returns
// io.EOF, or why the helper has stopped early. The end of Help's context stops it too.
func (f *Front) Next() (*Piece, error) {
	if f.lent != nil {
		f.lent.State = nil // few pieces need that memory
		f.spare <- f.lent
		f.lent = nil
	}
	select {
	case f.lent = <-f.pieces:
		f.sequence.engine.wakeUp()
	case <-f.sequence.done:
		if len(f.pieces) > 0 {
			f.lent = <-f.pieces
		} else if _, err := f.sequence.out.outcome(); err != nil {
			return nil, err
		} else {
			return nil, io.EOF
		}
	}
	return f.lent, nil
}

// Wait returns when the engine holds nothing of f. Pieces may still be unread.
func (f *Front) Wait() { f.sequence.Wait() }

func (f *Front) emptyPiece() *Piece {
	select {
	case p := <-f.spare:
		*p = Piece{Data: p.Data[:0]}
		return p
	default:
		return &Piece{}
	}
}

// frontStep advances a helper, and reports whether there was anything to do.
func (e *Engine) frontStep(s *Sequence) bool {
	sh, f := s.sharing, s.sharing.front
	var err error
	switch {
	case s.ctxErr() != nil || len(f.pieces) >= frontAhead:
		return false
	case sh.order.Tokens == nil: // its prefix is there; the next turn makes room for the rest
		sh.order = f.order
		s.tokens = f.order.Tokens
		s.limit = len(s.tokens) + 1
		f.pos = s.computed
	case !sh.begun:
		s.entry.stale = true
		err = e.beginRanges(s)
	default:
		err = e.sendFront(s)
	}
	if f.failed = err != nil; f.failed {
		e.finish(s, FinishFailed, err)
	} else if f.pos == len(s.tokens) {
		e.finish(s, FinishLength, nil)
	}
	return true
}

// sendFront computes the next chunk, and passes it on unless it precedes the order.
func (e *Engine) sendFront(s *Sequence) error {
	sh, f := s.sharing, s.sharing.front
	end, isStop := f.order.next(f.pos)
	p := f.emptyPiece()
	began := e.config.Now()
	if err := e.checked(e.computeFront(s, f.pos, s.tokens[f.pos:end], p)); err != nil {
		return err
	}
	e.observeRange(f.pos, end-f.pos, f.order.Cut, began)
	if isStop {
		if err := e.takeFrontState(s, p, sh.state); err != nil {
			return err
		}
		sh.complete = end
	}
	if f.pos = end; end > f.order.From {
		f.pieces <- p
	} else {
		f.spare <- p
	}
	return nil
}

func (e *Engine) computeFront(s *Sequence, from int, tokens []Token, p *Piece) error {
	cut, err := e.info.Cut(s.sharing.order.Cut)
	if err != nil {
		return err
	}
	defer e.noteRangeStep()
	size := len(tokens) * cut.TokenBytes()
	p.Tokens = len(tokens)
	p.Data = slices.Grow(p.Data[:0], size)[:size]
	return e.backend.(RangeBackend).DecodeFront(e.rangeBatch(s, from, tokens), cut.Layer, p.Data)
}

// takeFrontState sets p.State, and overwrites scratch, which has the size of a whole state.
func (e *Engine) takeFrontState(s *Sequence, p *Piece, scratch []byte) error {
	if err := e.cache.states.ExportState(s.entry.id, scratch); err != nil {
		return err
	}
	p.State = slices.Concat(e.info.Ranges.frontState(scratch, s.sharing.order.Cut)...)
	return nil
}

// endFront drops the rows of a helper, which lack the back. If it stops early, it passes on its
// recurrent state, without which the back would have to return to the last stop.
func (e *Engine) endFront(s *Sequence) {
	sh, f := s.sharing, s.sharing.front
	if len(sh.state) > 0 && !f.failed && f.pos > max(sh.complete, f.order.From) {
		if p := f.emptyPiece(); e.takeFrontState(s, p, sh.state) == nil {
			f.pieces <- p
		}
	}
	if s.entry != nil {
		e.giveUp(s)
	}
	e.cancel(s, ErrGaveWay) // it must not wait for another slot
}
