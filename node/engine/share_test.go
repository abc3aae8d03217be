package engine_test

import (
	"context"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func sharingModel(hybrid bool) enginetest.Options {
	o := enginetest.Options{Layers: 8, KVLayers: 4, Sequences: 3, Context: 2048, TokenTime: time.Millisecond}
	if hybrid {
		o.Recurrent, o.StateBytes = true, 64
	}
	return o
}

func sharedRequest(t *testing.T, text string, helper *engine.Engine) (engine.Request, *enginetest.Helper) {
	link := &enginetest.Helper{Engine: helper, Cut: 4, Chunk: 64}
	return engine.Request{Tokens: words(t, text), MaxTokens: 8, Helper: link}, link
}

func wantAlone(t *testing.T, o enginetest.Options, r engine.Request, got string) {
	t.Helper()
	r.Helper = nil
	if want := alone(t, o, r); got != want {
		t.Errorf("%d tokens: got %q, want %q", len(r.Tokens), got, want)
	}
}

// TestSharingSurvivesOtherEvents interrupts a shared prefill in one way at a random moment, and then
// reuses whatever both engines have kept.
func TestSharingSurvivesOtherEvents(t *testing.T) {
	const nothing, lost, cancelled, helperAsked, ownerAsked, kinds = 0, 1, 2, 3, 4, 5
	text := strings.Repeat("a long text ", 125)
	for seed := range 60 {
		synctest.Test(t, func(t *testing.T) {
			random, o := rand.New(rand.NewPCG(uint64(seed), 88)), sharingModel(seed%2 == 0)
			if seed%3 > 0 {
				o.KVPool, o.Unified = o.Context, seed%3 == 2
			}
			owner, _ := start(t, o, engine.Config{})
			helper, _ := start(t, o, engine.Config{})
			r, link := sharedRequest(t, text, helper)
			if seed%kinds == lost {
				link.LostAfter = 1 + random.IntN(20)
			}
			s := submit(t, owner, r)
			time.Sleep(time.Duration(100+random.IntN(500)) * time.Millisecond)
			before, _ := s.Prefill()
			other := engine.Request{Tokens: words(t, text[:random.IntN(400)]+"and more"), MaxTokens: 8}
			if e := map[int]*engine.Engine{helperAsked: helper, ownerAsked: owner}[seed%kinds]; e != nil {
				got, result := ask(t, e, other)
				if wantAlone(t, o, other, got); e == helper && result.Queue > 32*time.Millisecond {
					t.Errorf("seed %d: the helper's own request waited %v, more than one chunk", seed, result.Queue)
				}
			}
			if seed%kinds == cancelled {
				s.Cancel()
				s.Wait()
			} else {
				wantAlone(t, o, r, read(t, s))
			}
			tokens, err := link.Result()
			if (err == nil) != (seed%kinds == nothing) || seed%kinds >= helperAsked && tokens < before.Done {
				t.Errorf("seed %d: %d tokens were shared, after %d: %v", seed, tokens, before.Done, err)
			}
			if took := s.Result().Prefill; seed%kinds == nothing && took > 850*time.Millisecond {
				t.Errorf("seed %d: the prefill took %v, and takes 1.5 s alone", seed, took)
			}
			for _, pair := range [][2]*engine.Engine{{owner, helper}, {helper, owner}} {
				r, link := sharedRequest(t, text+text[:300], pair[1])
				got, _ := ask(t, pair[0], r)
				if _, err := link.Result(); err != nil {
					t.Errorf("seed %d: the next turn was not shared: %v", seed, err)
				}
				wantAlone(t, o, r, got)
			}
		})
	}
}

func TestASharedPrefillMeasuresBothEngines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const doubles = 3000
		firsts := []time.Duration{time.Millisecond, 3 * time.Millisecond}
		var engines []*engine.Engine
		for _, first := range firsts {
			o := sharingModel(false)
			o.TokenTime = 0
			o.BatchTime = func(b *engine.Batch) (d time.Duration) {
				for _, pos := range b.Pos {
					d += first + first*time.Duration(pos)/doubles
				}
				return d
			}
			e, _ := start(t, o, engine.Config{})
			engines = append(engines, e)
		}
		r, link := sharedRequest(t, strings.Repeat("a long text ", 160), engines[1])
		link.Cut = 2
		ask(t, engines[0], r)
		for i, layers := range []int{6, 2} {
			st, tokens := engines[i].Stats(), len(r.Tokens)*layers/8
			if (st.TokenTime-firsts[i]).Abs() > firsts[i]/50 || math.Abs(st.TokenDoubles/doubles-1) > 0.02 || st.TokensKnown < tokens*8/10 || st.TokensKnown > tokens*11/10 {
				t.Errorf("engine %d has measured %v, doubling at %.0f, from %d tokens; want %v and %d, from about %d",
					i, st.TokenTime, st.TokenDoubles, st.TokensKnown, firsts[i], doubles, tokens)
			}
		}
	})
}

func TestAWrongCutIsNotUsed(t *testing.T) {
	for wrong := range 2 {
		synctest.Test(t, func(t *testing.T) {
			var engines [2]*engine.Engine
			for i := range engines {
				o := sharingModel(false)
				o.WrongRanges = i == wrong
				engines[i], _ = start(t, o, engine.Config{})
			}
			r, link := sharedRequest(t, strings.Repeat("text ", 100), engines[1])
			got, _ := ask(t, engines[0], r)
			wantAlone(t, sharingModel(false), r, got)
			if tokens, err := link.Result(); tokens > 0 || err == nil || err.Error() != engines[wrong].Stats().NoRanges || engines[1-wrong].Stats().NoRanges != "" {
				t.Errorf("engine %d is wrong, and %d tokens were shared: %v", wrong, tokens, err)
			}
		})
	}
}

func TestAHelperRefusesInvalidOrders(t *testing.T) {
	e, _ := start(t, sharingModel(false), engine.Config{})
	for field, change := range map[string]func(*engine.Order){
		"cut":        func(o *engine.Order) { o.Cut = 8 },
		"from":       func(o *engine.Order) { o.From = 100 },
		"chunk":      func(o *engine.Order) { o.Chunk = 513 },
		"stops":      func(o *engine.Order) { o.Stops = []int{64} },
		"vocabulary": func(o *engine.Order) { o.Tokens[50] = -5 },
		"context":    func(o *engine.Order) { o.Tokens = make([]engine.Token, 2048) },
	} {
		o := engine.Order{Tokens: make([]engine.Token, 100), Cut: 4, Chunk: 64}
		change(&o)
		if _, err := e.Help(context.Background(), engine.Request{}, o); err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s: %v", field, err)
		}
	}
}

func (c *cards) DecodeBack(b *engine.Batch, cut int, data []byte) error {
	c.ends = append(c.ends, time.Now().Add(time.Duration(b.Len())*cardToken/2))
	return c.Backend.DecodeBack(b, cut, data)
}

func TestAGPUExportsDuringItsLayers(t *testing.T) {
	const tokens, block = 6400, 64
	synctest.Test(t, func(t *testing.T) {
		o := sharingModel(false)
		o.Context = 2 * tokens
		o.KVLayers = 1 // as on the shelf
		helper, _ := start(t, o, engine.Config{})
		o.TokenTime = 0
		owner := newCards(t, o, 1).engine(engine.Config{})
		store := newShelf(block)
		r, _ := sharedRequest(t, prompt(tokens), helper)
		r.Blocks = &streamed{shelved: store.open(r.Tokens, "")}
		_, result := ask(t, owner, r)
		if speedUp := float64(tokens*cardToken) / float64(result.Prefill); speedUp < 1.85 || len(store.rows) != tokens/block {
			t.Errorf("%.2f times the rate of one GPU, with %d of %d blocks stored", speedUp, len(store.rows), tokens/block)
		}
	})
}
