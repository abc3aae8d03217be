package engine_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// poolRig is a stepped engine with four slots in the rows of one context of 1,000 tokens.
type poolRig struct {
	t       *testing.T
	options enginetest.Options
	engine  *engine.Engine
	backend *enginetest.Backend
	store   *shelf
	now     time.Time
	decoded int
	pauses  map[string]int
	wanted  map[*engine.Sequence]string
}

const poolBlock = 4

func newPoolRig(t *testing.T, unified bool) *poolRig {
	r := &poolRig{t: t, store: newShelf(poolBlock), now: frozen(), pauses: map[string]int{}, wanted: map[*engine.Sequence]string{}}
	r.options = enginetest.Options{Context: 1000, Sequences: 4, KVPool: 1000, Unified: unified}
	counted := r.options
	counted.FailDecode = func(_ int, b *engine.Batch) error {
		r.decoded += b.Len()
		return nil
	}
	hooks := engine.Hooks{Yielded: func(label string, _ int) { r.pauses[label]++ }}
	r.engine, r.backend = stepped(t, counted, engine.Config{Hooks: hooks, Now: func() time.Time { return r.now }})
	return r
}

func (r *poolRig) submit(label, text string, maxTokens, priority int) *engine.Sequence {
	request := engine.Request{Label: label, Tokens: words(r.t, text), MaxTokens: maxTokens, Priority: priority}
	want := alone(r.t, r.options, request)
	request.Blocks = r.store.open(request.Tokens, "")
	s := submit(r.t, r.engine, request)
	r.wanted[s] = want
	return s
}

func (r *poolRig) expect(running, queued int) {
	r.t.Helper()
	if st := r.engine.Stats(); st.Running != running || st.Queued != queued {
		r.t.Fatalf("%d requests run and %d wait, want %d and %d", st.Running, st.Queued, running, queued)
	}
}

// finish ends all requests, whose responses must be those of a request alone.
func (r *poolRig) finish() {
	r.t.Helper()
	turns(r.t, r.engine, -1)
	r.expect(0, 0)
	for s, want := range r.wanted {
		if got := read(r.t, s); got != want {
			r.t.Errorf("got %q, alone %q", got, want)
		}
	}
}

func inBothPools(t *testing.T, test func(*poolRig)) {
	for _, unified := range []bool{false, true} {
		t.Run(fmt.Sprint("unified ", unified), func(t *testing.T) { test(newPoolRig(t, unified)) })
	}
}

func TestPoolServesOneLongOrSeveralShortRequests(t *testing.T) {
	inBothPools(t, func(r *poolRig) {
		for _, label := range []string{"a", "b", "c", "d"} {
			r.submit(label, label+prompt(150), 50, 0)
		}
		turns(r.t, r.engine, 5)
		r.expect(4, 0)
		if st := r.engine.Stats(); st.KVCells != 1000 || st.KVFree <= 0 || st.KVFree > 1000-st.KVTokens {
			r.t.Errorf("%d of %d rows are used, and %d are free", st.KVTokens, st.KVCells, st.KVFree)
		}
		whole := r.submit("whole", "w"+prompt(900), 0, 0)
		r.finish()
		if got := whole.Result(); got.Generated != 99 || len(r.pauses) > 0 {
			r.t.Errorf("the long request generated %d of 99 tokens; pauses: %v", got.Generated, r.pauses)
		}
	})
}

// Each request would fill the context alone.
func TestFullPoolPausesTheYoungestWithItsRows(t *testing.T) {
	inBothPools(t, func(r *poolRig) {
		labels := []string{"first", "second", "third", "fourth"}
		for _, label := range labels {
			r.submit(label, label+prompt(100), 0, 0)
			turns(r.t, r.engine, 1)
		}
		r.expect(4, 0)
		r.finish()
		total := 0
		for older, label := range labels {
			total += r.pauses[label]
			if n := r.pauses[label]; n > older || older > 0 && n == 0 {
				r.t.Errorf("the %s request was paused %d times", label, n)
			}
		}
		if extra := r.decoded - 4*999; extra > total*poolBlock {
			r.t.Errorf("%d tokens were computed again for %d pauses", extra, total)
		}
	})
}

func TestFullPoolPausesTheLowestPriority(t *testing.T) {
	inBothPools(t, func(r *poolRig) {
		r.submit("low", "l"+prompt(300), 400, -1)
		turns(r.t, r.engine, 3)
		r.submit("normal", "n"+prompt(300), 400, 0)
		r.finish()
		if r.pauses["low"] != 1 || r.pauses["normal"] != 0 {
			r.t.Errorf("pauses: %v", r.pauses)
		}
	})
}

func TestHigherPriorityTakesTheRowsOfSeveral(t *testing.T) {
	inBothPools(t, func(r *poolRig) {
		r.submit("a", "a"+prompt(300), 150, 0)
		r.submit("b", "b"+prompt(300), 150, 0)
		turns(r.t, r.engine, 10)
		r.now = r.now.Add(time.Minute)
		for s := range r.wanted { // a reader that is away would be parked instead
			r.wanted[s] = r.wanted[s][len(next(r.t, s).Piece):]
		}
		urgent := r.submit("urgent", "u"+prompt(800), 5, 1)
		turns(r.t, r.engine, 25)
		if urgent.Result().Reason == "" || r.pauses["a"] != 1 || r.pauses["b"] != 1 {
			r.t.Errorf("the urgent request: %+v; pauses: %v", urgent.Result(), r.pauses)
		}
		r.finish()
	})
}

// Short requests pass one that waits for rows, but do not keep it waiting.
func TestShortRequestsPassOneThatDoesNotFit(t *testing.T) {
	inBothPools(t, func(r *poolRig) {
		r.submit("running", "r"+prompt(400), 200, 0)
		turns(r.t, r.engine, 5)
		waiting := r.submit("waiting", "w"+prompt(700), 5, 0)
		for i := range 12 {
			short := r.submit("short", fmt.Sprint(i, prompt(100)), 8, 0)
			if turns(r.t, r.engine, 12); short.Result().Reason == "" {
				r.t.Fatalf("short request %d waits", i)
			}
		}
		r.submit("in the way", "i"+prompt(350), 300, 0)
		r.submit("in the way", "j"+prompt(350), 300, 0)
		turns(r.t, r.engine, 100)
		if waiting.Result().Reason == "" {
			r.t.Error("the long request still waits after the one before it has ended")
		}
		r.finish()
	})
}

func TestCommonPrefixIsHeldOnce(t *testing.T) {
	for unified, running := range map[bool]int{true: 4, false: 1} {
		r := newPoolRig(t, unified)
		for i := range 4 {
			r.submit("agent", fmt.Sprint(prompt(700), i), 40, 0)
		}
		turns(t, r.engine, 20)
		r.expect(running, 4-running)
		if st := r.engine.Stats(); st.KVTokens+st.Resident != r.backend.Rows() {
			t.Errorf("the engine counts %d + %d rows, the backend %d", st.KVTokens, st.Resident, r.backend.Rows())
		}
		if r.finish(); r.decoded > 700+4*41 {
			t.Errorf("unified %v: %d tokens were computed", unified, r.decoded)
		}
	}
}

// Only in a unified cache do the rows of an idle conversation slow the others.
func TestIdleConversationLeavesAUnifiedPool(t *testing.T) {
	for unified, resident := range map[bool]int{true: 0, false: 500} {
		r := newPoolRig(t, unified)
		r.submit("chat", "c"+prompt(499), 1, 0)
		turns(t, r.engine, -1)
		r.submit("other", "other", 300, 0)
		turns(t, r.engine, 80)
		if got := r.engine.Stats().Resident; got != 500 {
			t.Errorf("unified %v: %d of 500 idle rows stay beside a short response", unified, got)
		}
		turns(t, r.engine, 60)
		if got := r.engine.Stats().Resident; got != resident {
			t.Errorf("unified %v: %d idle rows stay, want %d", unified, got, resident)
		}
		again := r.submit("chat", "c"+prompt(520), 1, 0)
		if r.finish(); again.Result().CachedTokens != 500 {
			t.Errorf("unified %v: %d of 500 tokens were cached", unified, again.Result().CachedTokens)
		}
	}
}

// Without a prefix cache, leaving the pool would mean being computed again.
func TestIdleConversationWithoutAStoreStays(t *testing.T) {
	r := newPoolRig(t, true)
	for _, text := range []string{prompt(500), "other"} {
		submit(t, r.engine, engine.Request{Tokens: words(t, text), MaxTokens: 1})
		turns(t, r.engine, -1)
	}
	if got := r.engine.Stats().Resident; got != 505 {
		t.Errorf("%d idle rows stay, want 505", got)
	}
}

// Random arrivals, cancellations and evictions in a small pool. The fake counts its rows itself.
func TestRandomPool(t *testing.T) {
	seeds, pauses := uint64(150), 0
	if testing.Short() {
		seeds = 20
	} else {
		need.Slow(t)
	}
	for seed := range seeds {
		synctest.Test(t, func(t *testing.T) { pauses += randomPool(t, seed) })
	}
	if pauses < int(seeds) {
		t.Errorf("only %d pauses in %d runs", pauses, seeds)
	}
}

func randomPool(t *testing.T, seed uint64) int {
	const requests, longest = 14, 400
	r := rand.New(rand.NewPCG(seed, 5))
	o := enginetest.Options{Context: longest, KVPool: longest * (1 + r.IntN(2)), Unified: r.IntN(2) == 0, Batch: 16 << r.IntN(3), Sequences: 3 + r.IntN(3)}
	var pauses atomic.Int64
	config := engine.Config{Parallel: o.Sequences, Speculate: r.IntN(2) == 0, YieldTime: 100 * time.Millisecond,
		Hooks: engine.Hooks{Yielded: func(string, int) { pauses.Add(1) }}}
	var e *engine.Engine
	if parts := 1 + r.IntN(3); seed%3 == 0 {
		e = newCards(t, o, parts).engine(config)
	} else {
		e = newStaged(t, o, parts).engine(config)
	}
	store := newShelf(1 + r.IntN(8))
	hasStore, texts := r.IntN(4) > 0, []string{prompt(200)}
	var clients sync.WaitGroup
	for i := range requests {
		base := texts[r.IntN(len(texts))]
		text := fmt.Sprint(base[:r.IntN(min(len(base), 250))], i, prompt(r.IntN(100)))
		texts = append(texts, text)
		request := engine.Request{Salt: strings.Repeat("s", r.IntN(5)/4), Priority: r.IntN(3) - 1, NoReuse: r.IntN(10) == 0,
			Tokens: words(t, text), MaxTokens: r.IntN(250)}
		want, delay, patience := alone(t, o, request), time.Duration(r.IntN(5000))*time.Millisecond, time.Hour
		if r.IntN(5) == 0 {
			patience = time.Duration(1+r.IntN(3000)) * time.Millisecond
		}
		clients.Go(func() {
			time.Sleep(delay)
			if hasStore {
				request.Blocks = store.open(request.Tokens, request.Salt)
			}
			s := submit(t, e, request)
			defer time.AfterFunc(patience, s.Cancel).Stop()
			if got, err := readAll(t, s); got != want && (patience == time.Hour || !errors.Is(err, context.Canceled) || !strings.HasPrefix(want, got)) {
				t.Errorf("seed %d: got %q, %v; alone %q", seed, got, err, want)
			}
		})
	}
	clients.Wait()
	if n := store.inUse.Load(); n != 0 {
		t.Errorf("seed %d: %d uses of blocks are open", seed, n)
	}
	return int(pauses.Load())
}
