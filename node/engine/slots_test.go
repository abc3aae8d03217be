package engine_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// sighted fails a test if a placeholder is not within the images declared for its sequence.
type sighted struct {
	*enginetest.Backend
	engine.VisionBackend
	t     *testing.T
	media map[engine.SeqID][]engine.Media
}

func (s *sighted) Info() engine.Info {
	info := s.Backend.Info()
	info.Vision = true
	return info
}

func (s *sighted) EncoderRuns() int64                          { return 0 }
func (s *sighted) SetMedia(seq engine.SeqID, m []engine.Media) { s.media[seq] = m }

func (s *sighted) Decode(b *engine.Batch) error {
	text := *b
	text.Tokens = slices.Clone(b.Tokens)
	for i, token := range b.Tokens {
		inside := func(m engine.Media) bool { return m.From <= int(b.Pos[i]) && int(b.Pos[i]) < m.To }
		if slices.ContainsFunc(s.media[b.Seq[i]], inside) != engine.IsPlaceholder(token) {
			s.t.Fatalf("position %d does not match the images of sequence %d", b.Pos[i], b.Seq[i])
		}
		text.Tokens[i] = max(token, 'a')
	}
	return s.Backend.Decode(&text)
}

// A request takes the empty slot 2 and moves to slot 1 before it has any rows.
func TestImagesMoveWithAnEmptySequence(t *testing.T) {
	for _, withImage := range []int{1, 2} {
		b := &sighted{Backend: enginetest.New(enginetest.Options{Sequences: 3}), t: t, media: map[engine.SeqID][]engine.Media{}}
		e := engine.NewStepped(b, engine.Config{Parallel: 3})
		for i, n := range []int{50, 1, 50} {
			r := engine.Request{Tokens: words(t, fmt.Sprint(i, " some text")), MaxTokens: n}
			if i == withImage {
				r.Media = []engine.Media{{From: 2, To: 6, Layout: engine.ImageLayout{Chunks: []engine.ImageChunk{{Rows: 4, Positions: 2}}}}}
				copy(r.Tokens[2:], r.Media[0].Placeholders())
			}
			submit(t, e, r)
			for range 4 {
				e.Turn()
			}
		}
		if ids := e.UsedIDs(); !slices.Equal(ids, []engine.SeqID{0, 1}) {
			t.Errorf("the running sequences have the ids %v", ids)
		}
		e.CloseStepped()
	}
}

// llama.cpp computes ids 0, 2 and 3 in two passes, and the second can invalidate the rollback
// of the first.
func TestRecurrentDraftsAcrossGaps(t *testing.T) {
	for slots, want := range map[string]bool{"xxxx": true, "-xxx": true, "xx-x": true, "x-x-": true, "x-xx": false} {
		synctest.Test(t, func(t *testing.T) {
			o := enginetest.Options{Sequences: 4, Recurrent: true, Rollback: 3, Script: repeating(30), StepTime: time.Millisecond}
			e, _ := stepped(t, o, engine.Config{Parallel: 4, Speculate: true})
			for i, slot := range slots {
				submit(t, e, engine.Request{Tokens: words(t, fmt.Sprint(i, "text")), MaxTokens: map[rune]int{'x': 500, '-': 1}[slot]})
			}
			turns(t, e, 20)
			if drafted := e.Stats().Drafted; drafted > 0 != want {
				t.Errorf("slots %s: %d draft tokens", slots, drafted)
			}
		})
	}
}
