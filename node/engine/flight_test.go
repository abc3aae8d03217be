package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// staged is a pipeline in virtual time that checks the engine's side of AsyncBackend.
type staged struct {
	*enginetest.Backend
	t           *testing.T
	step, token time.Duration // of the whole model
	free        []time.Time   // when each stage has finished its work
	refuse      bool          // no rollback works
	flatBytes   int64         // unless 0, the weights of a model with Info.FlatSteps

	steps  atomic.Int32
	flying [16]atomic.Int32
	broken [16]bool
	last   [16]int // tokens in the last step
}

var errStage = errors.New("an earlier step failed")

func newStaged(t *testing.T, o enginetest.Options, depth int) *staged {
	return &staged{Backend: enginetest.New(o), t: t, step: 10 * time.Millisecond, token: 100 * time.Microsecond, free: make([]time.Time, depth)}
}

func (p *staged) engine(c engine.Config) *engine.Engine {
	e := engine.NewChecked(p, c, func(err error) { p.t.Errorf("invariant: %v", err) })
	p.t.Cleanup(func() {
		if err := e.Close(context.Background()); err != nil || p.steps.Load() != 0 {
			p.t.Errorf("Close: %v, with %d steps in flight", err, p.steps.Load())
		}
		checkClean(p.t, p.Backend)
	})
	return e
}

func (p *staged) Info() engine.Info {
	info := p.Backend.Info()
	if info.FlatSteps = p.flatBytes > 0; info.FlatSteps {
		info.SizeBytes = p.flatBytes
	}
	return info
}

func TestStreamsShareFlatStepsWhileTheirKVIsSmall(t *testing.T) {
	for weights, want := range map[int64]int{0: 2, 1 << 40: 4, 1: 2} {
		synctest.Test(t, func(t *testing.T) {
			p := newStaged(t, enginetest.Options{Sequences: 4}, 2)
			p.flatBytes = weights
			e := p.engine(engine.Config{Parallel: 4})
			sampling := engine.Greedy()
			sampling.IgnoreEOS = true
			var running []*engine.Sequence
			for i := range 4 {
				running = append(running, submit(t, e, engine.Request{Tokens: []engine.Token{engine.Token(10 + i)}, MaxTokens: 50, Sampling: sampling}))
			}
			for _, s := range running {
				read(t, s)
			}
			if steps := int(e.Stats().Steps); steps < 200/want-8 || steps > 200/want+8 {
				t.Errorf("weights of %d bytes: %d steps for 200 tokens, want %d in each", weights, steps, want)
			}
		})
	}
}

func (p *staged) Depth() int { return len(p.free) }

func (p *staged) Start(s *engine.Step, done func(error)) {
	if n := int(p.steps.Add(1)); n > p.Depth()+1 || p.Depth() == 1 && n > 1 {
		p.t.Errorf("%d steps in flight", n)
	}
	err := errStage
	if !slices.ContainsFunc(s.Batch.Seq, func(id engine.SeqID) bool { return p.broken[id] }) {
		err = s.Run(p.Backend)
	}
	clear(p.last[:])
	for _, id := range s.Batch.Seq {
		p.flying[id].Add(1)
		p.broken[id] = err != nil
		p.last[id]++
	}
	at := time.Now()
	for i, free := range p.free {
		at = at.Add(max(0, free.Sub(at)) + (p.step+time.Duration(s.Batch.Len())*p.token)/time.Duration(p.Depth()))
		p.free[i] = at
	}
	time.AfterFunc(time.Until(at), func() {
		for _, id := range s.Batch.Seq {
			p.flying[id].Add(-1)
		}
		p.steps.Add(-1)
		done(err)
	})
}

func (p *staged) change(id engine.SeqID) {
	if p.flying[id].Load() > 0 {
		p.t.Errorf("sequence %d changed while it was in flight", id)
	}
}

func (p *staged) Remove(id engine.SeqID, from int) bool {
	p.change(id)
	tail := len(p.Held(id)) - from
	switch {
	case from == 0:
		p.broken[id] = false
	case p.refuse:
		return false
	case !p.Info().CanCut && tail > max(0, min(p.Info().Rollback, p.last[id]-1)):
		p.t.Errorf("rollback of %d tokens after a step of %d", tail, p.last[id])
	}
	return p.Backend.Remove(id, from)
}

func (p *staged) Copy(src, dst engine.SeqID, n int) error {
	if p.change(dst); p.broken[src] {
		return errStage
	}
	return p.Backend.Copy(src, dst, n)
}

func (p *staged) Export(id engine.SeqID, from, to int, dst []byte) error {
	if p.broken[id] {
		return errStage
	}
	return p.Backend.Export(id, from, to, dst)
}

func (p *staged) Import(id engine.SeqID, from int, rows []engine.Rows) error {
	p.change(id)
	return p.Backend.Import(id, from, rows)
}

func (p *staged) ExportState(id engine.SeqID, dst []byte) error {
	p.change(id)
	return p.Backend.ExportState(id, dst)
}

// timed runs distinct requests together and returns the virtual seconds until the last ends.
func timed(t *testing.T, e *engine.Engine, streams, promptTokens, generate int) float64 {
	begin := time.Now()
	var all []*engine.Sequence
	for i := range streams {
		all = append(all, submit(t, e, engine.Request{Tokens: words(t, fmt.Sprint(i)+prompt(promptTokens)), MaxTokens: generate}))
	}
	for _, s := range all {
		read(t, s)
	}
	return time.Since(begin).Seconds()
}

func TestStepsOverlap(t *testing.T) {
	for _, c := range []struct {
		name                             string
		depth, streams, prompt, generate int
		want                             float64
	}{
		{"decode", 2, 1, 10, 100, 0.99},
		{"prefill", 2, 1, 2000, 1, 1.7},
		{"prefill on three stages", 3, 1, 2000, 1, 2.4},
		{"four streams", 2, 4, 10, 100, 1.4},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				run := func(depth int) float64 {
					p := newStaged(t, enginetest.Options{}, depth)
					p.token = 5 * time.Millisecond
					return timed(t, p.engine(engine.Config{}), c.streams, c.prompt, c.generate)
				}
				if got := run(1) / run(c.depth); got < c.want {
					t.Errorf("%.2f × one stage, want %.2f", got, c.want)
				}
			})
		})
	}
}

// compactStages have a window of one block, so each chunk overwrites the one before.
type compactStages struct{ *staged }

func (p compactStages) Info() engine.Info {
	info := p.staged.Info()
	info.SlidingWindow = 16
	info.WindowRows = 16 + info.Batch
	return info
}

func TestCompactStagesOverlapAndExportEveryBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run := func(depth int) float64 {
			p := compactStages{newStaged(t, enginetest.Options{Batch: 32}, depth)}
			e := engine.NewChecked(p, engine.Config{}, func(err error) { t.Errorf("invariant: %v", err) })
			tokens := words(t, prompt(640))
			begin := time.Now()
			read(t, submit(t, e, engine.Request{Tokens: tokens, MaxTokens: 1, Blocks: &streamed{shelved: newShelf(16).open(tokens, "")}}))
			took := time.Since(begin)
			if err := e.Close(t.Context()); err != nil || e.Stats().Exported != 640 {
				t.Errorf("%d stages exported %d of 640 tokens: %v", depth, e.Stats().Exported, err)
			}
			return took.Seconds()
		}
		if got := run(1) / run(2); got < 1.7 {
			t.Errorf("%.2f × one stage, want 1.7", got)
		}
	})
}

func TestPipelineRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newStaged(t, enginetest.Options{}, 2)
		p.token = 2 * time.Millisecond
		e := p.engine(engine.Config{})
		timed(t, e, 1, 4000, 20)
		st := e.Stats()
		if st.StepTime != 12*time.Millisecond || st.TokenTime < time.Millisecond || st.TokenTime > 1400*time.Microsecond {
			t.Errorf("a step takes %v and a prompt token %v, want 12ms and about 1ms", st.StepTime, st.TokenTime)
		}
	})
}

func TestStallAndCloseInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newStaged(t, enginetest.Options{}, 2)
		p.step = time.Hour
		e := p.engine(engine.Config{})
		s := submit(t, e, engine.Request{Tokens: words(t, prompt(2000))})
		<-time.After(time.Minute)
		if got := e.Stats().Stalled; got != time.Minute {
			t.Errorf("stalled for %v, want 1m", got)
		}
		e.Stop()
		if _, err := s.Next(t.Context()); !errors.Is(err, engine.ErrClosed) || p.Steps() != 3 {
			t.Errorf("%v after %d steps, want ErrClosed after 3", err, p.Steps())
		}
	})
}

// TestStressInFlight is TestStress with pipelines, drafts and rollback.
func TestStressInFlight(t *testing.T) {
	seeds := uint64(32)
	if testing.Short() {
		seeds = 4
	} else {
		need.Slow(t)
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newStress(t, seed)
				s.options.Script, s.config.Speculate = repeating(7+s.rand.IntN(30)), seed%4 > 0
				for _, p := range s.prompts {
					s.want[p] = alone(t, s.options, engine.Request{Tokens: words(t, p), MaxTokens: answerLength})
				}
				if s.options.Recurrent {
					s.options.Rollback = s.rand.IntN(5)
				}
				p := newStaged(t, s.options, 1+s.rand.IntN(4))
				if seed%4 == 3 {
					s.config.Draft = newCounter(t, seed%8 == 3)
				}
				s.run(p.engine(s.config), p.Backend, seed)
			})
		})
	}
}

// remoteStages keep the states themselves, and take them in the order of the calls.
type remoteStages struct{ *staged }

func (p remoteStages) TicketBytes() int { return p.Info().StateBytes }

func (p remoteStages) ExportState(id engine.SeqID, dst []byte) error {
	if p.broken[id] {
		return errStage
	}
	return p.Backend.ExportState(id, dst)
}

func TestAPipelineDoesNotRunEmptyForACheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tokens := words(t, prompt(8000))
		run := func(depth int) (float64, map[string][]byte) {
			o := enginetest.Options{Context: 8192, Batch: 512, ChunkMin: 512, Recurrent: true, StateBytes: 32 << 10}
			p := remoteStages{newStaged(t, o, depth)}
			e := engine.NewChecked(p, engine.Config{}, func(err error) { t.Errorf("invariant: %v", err) })
			defer e.Close(t.Context())
			blocks := &checkpointed{streamed: &streamed{shelved: newShelf(64).open(tokens, "")}, states: map[string][]byte{}}
			begin := time.Now()
			read(t, submit(t, e, engine.Request{Tokens: tokens, MaxTokens: 1, Blocks: blocks}))
			return time.Since(begin).Seconds(), blocks.states
		}
		one, want := run(1)
		two, got := run(2)
		if len(want) < 4 || !maps.EqualFunc(got, want, bytes.Equal) {
			t.Errorf("two stages saved %d states, which differ from the %d of one", len(got), len(want))
		}
		if one/two < 1.7 {
			t.Errorf("%.2f × one stage, want 1.7", one/two)
		}
	})
}
