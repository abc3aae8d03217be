package engine

import (
	"errors"
	"fmt"
	"slices"
)

const (
	proofTokens   = 8
	proofLogprobs = 20
	// proofTolerance is a share of the range of those log-probabilities. GPUs fuse operations across
	// layers, and a unified cache sums in the order of its cells. Elsewhere results must be equal.
	proofTolerance = 0.05
)

// proveCut computes the next tokens of s in two ranges and with the whole model, and compares what
// follows them. It does so once for each cut of a loaded model, which covers its build and devices.
// It needs no other slot, and leaves s as it was. After a failure the engine shares no prefill.
func (e *Engine) proveCut(s *Sequence) error {
	cut := s.sharing.order.Cut
	if e.stats.NoRanges == "" && !slices.Contains(e.provenCuts, cut) {
		if err := e.compareCut(s); err != nil {
			e.stats.NoRanges = fmt.Sprintf("the cut before layer %d failed its check: %v", cut, err)
			e.config.Hooks.KVFailed(s.label, errors.New("shared prefill is off for this model: "+e.stats.NoRanges))
		} else {
			e.provenCuts = append(e.provenCuts, cut)
		}
	}
	if e.stats.NoRanges != "" {
		return errors.New(e.stats.NoRanges)
	}
	return nil
}

func (e *Engine) compareCut(s *Sequence) error {
	tokens := s.tokens[s.computed:][:proofTokens]
	if err := e.computeInRanges(s, tokens); err != nil {
		return err
	}
	got, err := e.predictAndRewind(s)
	if err != nil {
		return err
	}
	if err := e.backend.Decode(e.rangeBatch(s, s.computed, tokens)); err != nil {
		return err
	}
	want, err := e.predictAndRewind(s)
	if err != nil {
		return err
	}
	exact := !e.info.Unified && !slices.ContainsFunc(e.info.Devices, func(d Device) bool { return d.Kind == "gpu" || d.Kind == "igpu" })
	tolerance := proofTolerance * (want[0].Logprob - want[len(want)-1].Logprob)
	if !slices.EqualFunc(got, want, func(a, b TokenLogprob) bool {
		if exact {
			return a.Token == b.Token && a.Logprob == b.Logprob
		}
		return max(a.Logprob-b.Logprob, b.Logprob-a.Logprob) <= tolerance
	}) {
		return errors.New("its results differ from those of the whole model")
	}
	return nil
}

// computeInRanges takes both parts in turn. Between them, other tokens overwrite what the front has left.
func (e *Engine) computeInRanges(s *Sequence, tokens []Token) error {
	var p Piece
	state := s.sharing.state
	if s.computed > 0 { // rewind needs that one
		state = make([]byte, len(state))
	}
	if err := e.computeFront(s, s.computed, tokens, &p); err != nil {
		return err
	}
	if len(state) > 0 {
		if err := e.takeFrontState(s, &p, state); err != nil {
			return err
		}
	}
	if err := e.rewind(s); err != nil {
		return err
	}
	others := make([]Token, len(tokens))
	for i, t := range tokens {
		others[i] = (t + 1) % Token(e.vocab.Size())
	}
	if err := e.computeFront(s, s.computed, others, &Piece{}); err != nil {
		return err
	}
	if err := e.rewind(s); err != nil {
		return err
	}
	if err := e.computeBack(s, tokens, &p); err != nil || len(state) == 0 {
		return err
	}
	if err := e.joinState(s, p.State, state); err != nil {
		return err
	}
	return e.cache.states.ImportState(s.entry.id, s.computed+len(tokens), state)
}

// predictAndRewind computes the token after those of the proof, and returns its likeliest successors.
func (e *Engine) predictAndRewind(s *Sequence) ([]TokenLogprob, error) {
	settings := Greedy()
	settings.TopLogprobs = proofLogprobs
	pos := s.computed + proofTokens
	sampler, err := e.backend.NewSampler(settings, s.tokens[:pos+1], nil)
	if err != nil {
		return nil, err
	}
	defer sampler.Close()
	b := e.rangeBatch(s, pos, s.tokens[pos:pos+1])
	b.Logits[0] = true
	if err := e.backend.Decode(b); err != nil {
		return nil, err
	}
	out, err := e.backend.Sample(0, sampler, pos+1)
	if err != nil {
		return nil, err
	}
	if out.Logprob == nil || len(out.Logprob.Top) == 0 {
		return nil, errors.New("the model returned no log-probabilities")
	}
	return out.Logprob.Top, e.rewind(s)
}
