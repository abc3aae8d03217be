package kvcache

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/internal/need"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

const ringWindow, ringRows = 64, 256

// ringBackend is a fake model with a compact window. It fails the test if a call needs window
// rows that are gone.
type ringBackend struct {
	*enginetest.Backend
	t       *testing.T
	lost    [3]int
	refills int
}

func (b *ringBackend) Info() engine.Info {
	info := b.Backend.Info()
	info.SlidingWindow, info.WindowRows = ringWindow, ringRows
	return info
}

// need returns the first intact position of seq.
func (b *ringBackend) need(call string, seq engine.SeqID, pos int) int {
	first := max(b.lost[seq], len(b.Held(seq))-ringRows)
	if max(0, pos) < first {
		b.t.Errorf("%s needs position %d, but the ring begins at %d", call, pos, first)
	}
	return first
}

func (b *ringBackend) Decode(batch *engine.Batch) error {
	for i, seq := range batch.Seq {
		b.need("Decode", seq, int(batch.Pos[i])-ringWindow)
	}
	return b.Backend.Decode(batch)
}

func (b *ringBackend) Remove(seq engine.SeqID, from int) bool {
	if from == 0 {
		b.lost[seq] = 0
	} else {
		b.lost[seq] = b.need("Remove", seq, from-ringWindow)
	}
	return b.Backend.Remove(seq, from)
}

func (b *ringBackend) Copy(src, dst engine.SeqID, n int) error {
	b.lost[dst] = b.need("Copy", src, n-ringWindow)
	return b.Backend.Copy(src, dst, n)
}

func (b *ringBackend) Export(seq engine.SeqID, from, to int, dst []byte) error {
	b.need("Export", seq, from)
	return b.Backend.Export(seq, from, to, dst)
}

func (b *ringBackend) KeepFullAttention(src, dst engine.SeqID, n int) error {
	if b.refills++; b.refills%7 == 0 {
		b.Remove(dst, 0)
		return errors.New("injected")
	}
	if b.lost[dst] = n; src != dst {
		return b.Backend.Copy(src, dst, n)
	}
	b.Backend.Remove(dst, n)
	return nil
}

// Responses never change, whichever refills are cancelled, fail or lose their blocks.
func TestRandomConversationsWithCompactWindow(t *testing.T) {
	need.Slow(t)
	for seed := range 8 {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			h := newHybrid(t, enginetest.Options{}, 256<<10<<(seed%2*4), 0)
			b := &ringBackend{t: t, Backend: enginetest.New(enginetest.Options{Sequences: 3, Batch: 128, KVPool: 4096 * (seed / 4), Unified: seed >= 6})}
			h.engine = engine.New(b, engine.Config{Parallel: 3})
			r, known := rand.New(rand.NewPCG(uint64(seed), 2)), [][]engine.Token{turn(0, 1500)}
			branch := func() []engine.Token {
				base := known[max(0, len(known)-1-r.IntN(8))]
				return slices.Concat(base[:min(2500, len(base)-r.IntN(len(base)/3))], turn(r.IntN(4), 1+r.IntN(700)))
			}
			for range 25 {
				var results []func() ([]engine.Token, int)
				for range 1 + r.IntN(3) {
					prompt := branch()
					blocks := h.model.open("", prompt, h.tasks.Go)
					if r.IntN(2) == 0 {
						blocks.Remote = silentPeer{tokens: len(prompt), hangs: r.IntN(2) == 0}
					}
					cancelled := h.submit(h.engine, prompt, 50, blocks)
					results = append(results, h.begin(branch(), 1+r.IntN(50)))
					h.begin(turn(9, 5), 1)() // the others are placed by now
					cancelled.Cancel()
				}
				for _, wait := range results {
					all, _ := wait()
					known = append(known, all)
				}
			}
			if err := errors.Join(h.engine.Close(context.Background()), b.Faults()); err != nil || b.refills < 7 {
				t.Errorf("%d refills: %v", b.refills, err)
			}
		})
	}
}

// silentPeer promises blocks and delivers none.
type silentPeer struct {
	lostPeer
	tokens int
	hangs  bool
}

func (p silentPeer) Tokens() int  { return p.tokens }
func (silentPeer) Prefills() bool { return false }

func (p silentPeer) Run(ctx context.Context, _ *RestoreStream, _ []block.ID) {
	if p.hangs {
		<-ctx.Done()
	}
}
