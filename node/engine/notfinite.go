package engine

import (
	"errors"
	"fmt"
	"slices"
)

// ErrNotFinite ends a sequence whose logits hold NaN or an infinity, also when computed afresh.
var ErrNotFinite = errors.New("the model computed a value that is not finite (NaN or infinity)")

// notFiniteMax different inputs in a row without a finite result put the blame on the backend.
const notFiniteMax = 3

// discarder is Blocks that can delete what the sequence has stored.
type discarder interface{ Discard() }

// aborter is a Supervised backend that can be ended as if it had crashed.
type aborter interface{ Abort(cause *CrashError) }

// sequenceNotFinite gives up the KV that s has stored. It returns err, or a *CrashError.
func (e *Engine) sequenceNotFinite(s *Sequence, err error) error {
	if blocks, ok := s.blocks.(discarder); ok && !s.retried {
		blocks.Discard()
	}
	if !s.retried || s.background {
		return err
	}
	return e.inputNotFinite(s.tokens[:s.prompt], err)
}

// inputNotFinite counts an input that has failed with err. It returns err, or a *CrashError.
func (e *Engine) inputNotFinite(input []Token, err error) error {
	crash := CrashError{Kind: CrashFault, Detail: fmt.Sprintf("it computed NaN or an infinity for %d different inputs in a row", notFiniteMax)}
	known := slices.ContainsFunc(e.notFinite, func(other []Token) bool { return slices.Equal(other, input) })
	if !known && len(e.notFinite) < notFiniteMax {
		e.notFinite = append(e.notFinite, slices.Clone(input))
		if len(e.notFinite) == notFiniteMax {
			e.abort(crash)
		}
	}
	if len(e.notFinite) < notFiniteMax {
		return err
	}
	crash.InFlight = true
	return &crash
}

func (e *Engine) abort(cause CrashError) {
	if backend, ok := e.backend.(aborter); ok {
		backend.Abort(&cause)
	} else if e.config.Hooks.Broken != nil {
		e.config.Hooks.Broken(&cause)
	}
}
