package engine_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// streamed delivers a shelf one block at a time.
type streamed struct {
	*shelved
	breakAt          int // position from which blocks are missing; 0: none
	backlog, awaited bool
}

func (b *streamed) Restorable() ([]engine.Rows, int, int) {
	_, tokens := b.held()
	return nil, 0, tokens
}

func (b *streamed) Next(from, to int) ([]engine.Rows, bool) {
	if from == to || from > 0 && from == b.breakAt {
		return nil, false
	}
	rows, _ := b.held()
	return rows[from/b.size:][:1], true
}

func (b *streamed) Room(tokens []engine.Token, from, to int) []byte {
	if b.backlog {
		return nil
	}
	return b.shelved.Room(tokens, from, to)
}

func (b *streamed) Backlogged() bool { return b.backlog }
func (b *streamed) Awaited() bool    { return b.awaited }

func TestStreamedRestore(t *testing.T) {
	store, r := newShelf(16), engine.Request{Tokens: words(t, prompt(200)), MaxTokens: 5}
	first, _ := start(t, enginetest.Options{}, engine.Config{Parallel: 1})
	r.Blocks = store.open(r.Tokens, "")
	want, _ := ask(t, first, r)
	for name, c := range map[string]struct{ resident, breakAt, cached, restored int }{
		"whole":                {cached: 192, restored: 192},
		"source lost":          {breakAt: 80, cached: 80, restored: 80},
		"behind resident rows": {resident: 70, cached: 192, restored: 128},
	} {
		e, _ := start(t, enginetest.Options{}, engine.Config{Parallel: 1})
		if c.resident > 0 {
			ask(t, e, engine.Request{Tokens: r.Tokens[:c.resident], MaxTokens: 1})
		}
		r.Blocks = &streamed{shelved: store.open(r.Tokens, ""), breakAt: c.breakAt}
		if text, got := ask(t, e, r); text != want || got.CachedTokens != c.cached || got.RestoredTokens != c.restored {
			t.Errorf("%s: %q, %+v; want %q, %+v", name, text, got, want, c)
		}
	}
}

// gated is a stream that delivers nothing before its gate opens.
type gated struct {
	*streamed
	open *bool
}

func (b gated) Next(from, to int) ([]engine.Rows, bool) {
	if !*b.open {
		return nil, true
	}
	return b.streamed.Next(from, to)
}

// When the source of a common prefix is lost, one of the sequences that restored it computes the rest.
func TestLostPrefixIsComputedOnce(t *testing.T) {
	const breakAt = 80
	o := enginetest.Options{Batch: 32}
	system := prompt(200)
	store := newShelf(16)
	first, _ := start(t, o, engine.Config{Parallel: 1})
	ask(t, first, engine.Request{Tokens: words(t, system), MaxTokens: 1, Blocks: store.open(words(t, system), "")})
	for delay := range 8 { // turns until the later restores end; the first prefill takes four
		e, _ := stepped(t, o, engine.Config{Parallel: 3})
		var all []*engine.Sequence
		var want []string
		open := delay == 0
		for i, user := range []string{"a", "b", "c"} {
			r := engine.Request{Tokens: words(t, system+user), MaxTokens: 10}
			want = append(want, alone(t, o, r))
			blocks := &streamed{shelved: store.open(r.Tokens, ""), breakAt: breakAt}
			r.Blocks = blocks
			if i > 0 {
				r.Blocks = gated{blocks, &open}
			}
			all = append(all, submit(t, e, r))
		}
		turns(t, e, delay)
		open = true
		e.Turn()
		turns(t, e, -1)
		for i, s := range all {
			cached, restored := len(system), 0
			if i == 0 {
				cached, restored = breakAt, breakAt
			}
			if text, got := read(t, s), s.Result(); text != want[i] || got.CachedTokens != cached || got.RestoredTokens != restored {
				t.Errorf("delay %d, request %d: %q, %+v; want %q, %d cached and %d restored", delay, i, text, got, want[i], cached, restored)
			}
		}
		if got, want := e.Stats().Computed, int64(len(system)-breakAt+3); got != want {
			t.Errorf("delay %d: %d tokens computed, want %d", delay, got, want)
		}
	}
}

func TestRestoreBesideOthersEndsInOneTurn(t *testing.T) {
	for name, c := range map[string]struct {
		blockTime   time.Duration
		otherPrompt int
	}{
		"it is too fast for the clock":   {0, 1},
		"a prefill makes the steps long": {3 * time.Millisecond, 2000},
	} {
		store, now, r := newShelf(16), frozen(), engine.Request{Tokens: words(t, prompt(200)), MaxTokens: 5}
		first, _ := start(t, enginetest.Options{}, engine.Config{Parallel: 1})
		r.Blocks = store.open(r.Tokens, "")
		ask(t, first, r)
		o := enginetest.Options{Sequences: 2, FailImport: func(int) error {
			now = now.Add(c.blockTime)
			return nil
		}}
		e, _ := stepped(t, o, engine.Config{Parallel: 2, Now: func() time.Time { return now }})
		submit(t, e, engine.Request{Tokens: words(t, strings.Repeat("#", c.otherPrompt)), MaxTokens: 100})
		turns(t, e, 1)
		r.Blocks = &streamed{shelved: store.open(r.Tokens, "")}
		submit(t, e, r)
		turns(t, e, 1)
		if restored := e.Stats().Restored; restored != 192 {
			t.Errorf("%s: %d tokens restored, want 192", name, restored)
		}
		turns(t, e, -1)
	}
}

func TestTokensThatDidNotComeCountAsWaiting(t *testing.T) {
	e, _ := stepped(t, enginetest.Options{Context: 5000}, engine.Config{Parallel: 1})
	tokens := words(t, prompt(4000))
	submit(t, e, engine.Request{Tokens: tokens, MaxTokens: 1, Kept: 3968, Blocks: &streamed{shelved: newShelf(16).open(tokens, "")}})
	expected := e.Stats().Waiting
	turns(t, e, 1)
	if got := e.Stats().Waiting; expected != 32 || got < 3000 {
		t.Errorf("%d tokens wait while blocks are expected, and %d after none came; want 32 and nearly all", expected, got)
	}
	turns(t, e, -1)
}

// A backlogged store delays no response. It delays the next request briefly, or for as long
// as a peer waits for the blocks.
func TestExportBacklog(t *testing.T) {
	for name, c := range map[string]struct {
		wait    time.Duration
		awaited bool
		stored  int
	}{
		"catches up": {wait: 100 * time.Millisecond, stored: 6},
		"too slow":   {wait: 5 * time.Second},
		"awaited":    {wait: 5 * time.Second, awaited: true, stored: 6},
	} {
		now, store, tokens := frozen(), newShelf(16), words(t, prompt(100))
		e, _ := stepped(t, enginetest.Options{Sequences: 1}, engine.Config{Parallel: 1, Now: func() time.Time { return now }})
		blocks := &streamed{shelved: store.open(tokens, ""), backlog: true, awaited: c.awaited}
		long := submit(t, e, engine.Request{Tokens: tokens, MaxTokens: 3, Blocks: blocks})
		turns(t, e, 1)
		other := submit(t, e, engine.Request{Tokens: words(t, "#other"), MaxTokens: 3})
		turns(t, e, -1)
		if long.Result().Reason != engine.FinishLength {
			t.Fatalf("%s: the response waits for the store", name)
		}
		now = now.Add(c.wait)
		turns(t, e, -1)
		blocks.backlog = false
		turns(t, e, -1)
		if len(store.rows) != c.stored || other.Result().Generated != 3 || store.inUse.Load() != 0 {
			t.Errorf("%s: %d blocks stored, want %d; %d uses open; the next request: %+v", name, len(store.rows), c.stored, store.inUse.Load(), other.Result())
		}
	}
}

// compactBackend claims to hold only the last rows of its sliding-window layers.
type compactBackend struct{ *enginetest.Backend }

func (b compactBackend) Info() engine.Info {
	info := b.Backend.Info()
	info.SlidingWindow, info.WindowRows = 32, 64
	return info
}

func TestCompactWindow(t *testing.T) {
	e := engine.NewStepped(compactBackend{enginetest.New(enginetest.Options{Batch: 32})}, engine.Config{Parallel: 1, Now: frozen})
	defer e.CloseStepped()
	store, tokens := newShelf(16), words(t, prompt(320))
	blocks := &streamed{shelved: store.open(tokens, ""), backlog: true}
	submit(t, e, engine.Request{Tokens: tokens, MaxTokens: 1, Blocks: blocks})
	if turns(t, e, -1); e.Stats().Computed != 32 {
		t.Errorf("%d tokens computed, want prefill to wait for the store after 32", e.Stats().Computed)
	}
	blocks.backlog = false
	turns(t, e, -1)
	// Near the end the resident rows still cover the window; earlier the blocks do.
	for _, c := range []struct{ length, restored int }{{310, 0}, {100, 96}} {
		branch := tokens[:c.length]
		s := submit(t, e, engine.Request{Tokens: branch, MaxTokens: 1, Blocks: &streamed{shelved: store.open(branch, "")}})
		if turns(t, e, -1); s.Result().RestoredTokens != c.restored || s.Result().CachedTokens < c.length-16 {
			t.Errorf("%+v: %+v", c, s.Result())
		}
	}
}

func TestShortRequestsSpareLongConversation(t *testing.T) {
	for slots := 3; slots <= 5; slots++ {
		e, _ := stepped(t, enginetest.Options{Sequences: slots}, engine.Config{Parallel: slots})
		submit(t, e, engine.Request{Tokens: words(t, "#running"), MaxTokens: 60})
		long := engine.Request{Tokens: words(t, prompt(500)), MaxTokens: 1}
		for s := submit(t, e, long); s.Result().Reason == ""; {
			turns(t, e, 1)
		}
		submit(t, e, engine.Request{Tokens: words(t, "?short"), MaxTokens: 8})
		turns(t, e, -1)
		again := submit(t, e, long)
		if turns(t, e, -1); again.Result().CachedTokens != 499 {
			t.Errorf("%d slots: %d tokens cached, want 499", slots, again.Result().CachedTokens)
		}
	}
}

// TestSlowRestores: one restore that a busy host has held up does not end all restoring.
// Behind a slow bus, prompts are computed instead, unless the request insists.
func TestSlowRestores(t *testing.T) {
	for name, c := range map[string]struct {
		export   time.Duration // of each block, whose prefill takes 16 ms
		always   bool
		restored int
	}{
		"one stall":           {export: time.Millisecond, restored: 192},
		"slow bus":            {export: time.Second},
		"slow bus, insisting": {export: time.Second, always: true, restored: 192},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := enginetest.Options{Sequences: 1, TokenTime: time.Millisecond, ExportTime: c.export}
				stall := time.Second
				o.FailImport = func(int) error {
					time.Sleep(stall)
					return nil
				}
				e, _ := start(t, o, engine.Config{Parallel: 1})
				store := newShelf(16)
				restored := func(salt string) int { // another salt cannot use resident rows
					r := engine.Request{Tokens: words(t, prompt(200)), MaxTokens: 1, Salt: salt, AlwaysRestore: c.always}
					r.Blocks = &streamed{shelved: store.open(r.Tokens, "")}
					_, result := ask(t, e, r)
					return result.RestoredTokens
				}
				restored("cold")
				if n := restored("stalled"); n != 192 {
					t.Fatalf("the first restore: %d tokens, want 192", n)
				}
				stall = c.export
				if n := restored("next"); n != c.restored {
					t.Errorf("the second restore: %d tokens, want %d", n, c.restored)
				}
			})
		})
	}
}
