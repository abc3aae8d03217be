package llama

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"tandem/node/engine"
)

const storedBlock = 64

// mapBlocks is an engine.BlockStream over a map that delivers one block at a time.
type mapBlocks struct {
	stored map[string][]byte // by the tokens up to the block's end
	prompt []engine.Token
	bytes  int
	open   string
}

func (*mapBlocks) Start(func())     {}
func (*mapBlocks) Restored(int) int { return 0 }
func (*mapBlocks) Size() int        { return storedBlock }
func (*mapBlocks) Backlogged() bool { return false }
func (*mapBlocks) Awaited() bool    { return false }
func (*mapBlocks) Close()           {}

func (b *mapBlocks) at(from int) []byte { return b.stored[fmt.Sprint(b.prompt[:from+storedBlock])] }

func (b *mapBlocks) Restorable() (rows []engine.Rows, tokens, soon int) {
	for soon+storedBlock < len(b.prompt) && b.at(soon) != nil {
		soon += storedBlock
	}
	return nil, 0, soon
}

func (b *mapBlocks) Next(from, to int) ([]engine.Rows, bool) {
	if from >= to || b.at(from) == nil {
		return nil, false
	}
	return []engine.Rows{{Tokens: storedBlock, Data: b.at(from)}}, from+storedBlock < to
}

func (b *mapBlocks) Room(tokens []engine.Token, _, to int) []byte {
	if b.open = fmt.Sprint(tokens[:to]); b.stored[b.open] != nil {
		return nil
	}
	b.stored[b.open] = make([]byte, storedBlock*b.bytes)
	return b.stored[b.open]
}

func (b *mapBlocks) Kept(ok bool) {
	if !ok {
		delete(b.stored, b.open)
	}
}

// The engine reuses every stored block of a compact window, with the logits of a cold prefill.
func TestCompactWindowPrefixCache(t *testing.T) {
	start := func(slots int) *engine.Engine {
		m := loadWriter(t, windowed(64), Options{Context: 1024, Sequences: slots, Batch: 192, CompactWindow: true})
		// With a frozen clock no measured rate decides against a restore.
		config := engine.Config{Parallel: slots, Now: func() time.Time { return time.Unix(1, 0) }}
		config.Hooks.KVFailed = func(_ string, err error) { t.Error(err) }
		e := engine.New(m, config)
		t.Cleanup(func() { e.Close(context.Background()) })
		return e
	}
	ask := func(e *engine.Engine, r engine.Request) (logits string, cached int) {
		r.MaxTokens, r.Sampling = 4, telling()
		s, err := e.Submit(t.Context(), r)
		for err == nil {
			var out engine.Output
			if out, err = s.Next(t.Context()); err == nil {
				logits += fmt.Sprint(out.Logprob.Top)
			}
		}
		if !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
		return logits, s.Result().CachedTokens
	}
	text, branch := randomTokens(5, 900), randomTokens(6, 30)
	cold, stored := start(1), [2]map[string][]byte{{}, {}}
	var engines [2]*engine.Engine // with one and two slots
	for _, c := range []struct {
		name    string
		restart bool
		prompt  []engine.Token
		cached  int
	}{
		{"first turn", true, text[:600], 0},
		{"next turn", false, text[:800], 600},
		{"branch inside the ring", false, slices.Concat(text[:700], branch), 700},
		{"blocks on top of a cut", false, text[:850], 768},
		{"branch before the ring", false, slices.Concat(text[:330], branch), 320},
		{"restart", true, text, 832},
	} {
		want, _ := ask(cold, engine.Request{Tokens: c.prompt, NoReuse: true})
		for i := range engines {
			if c.restart {
				if engines[i] != nil {
					engines[i].Close(t.Context())
				}
				engines[i] = start(i + 1)
			}
			blocks := &mapBlocks{stored: stored[i], prompt: c.prompt, bytes: cold.Info().KV.Bytes()}
			if got, cached := ask(engines[i], engine.Request{Tokens: c.prompt, Blocks: blocks}); got != want || cached != c.cached {
				t.Errorf("%s, %d slots: %d tokens cached, want %d; logits equal: %v", c.name, i+1, cached, c.cached, got == want)
			}
		}
	}
}
