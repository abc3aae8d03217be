package engine_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func TestChatPassesABatch(t *testing.T) {
	for name, c := range map[string]struct {
		batch, chat engine.Request
		most        int // admissions before the chat's
	}{
		"another key":        {engine.Request{Salt: "a", MaxTokens: 20}, engine.Request{Salt: "b", MaxTokens: 20}, 1},
		"a higher priority":  {engine.Request{Salt: "a", MaxTokens: 20}, engine.Request{Salt: "b", MaxTokens: 99, Priority: 1}, 0},
		"shorter, no keys":   {engine.Request{MaxTokens: 20}, engine.Request{MaxTokens: 2}, 0},
		"one batch, no keys": {engine.Request{Label: "batch", MaxTokens: 20}, engine.Request{MaxTokens: 20}, 0},
	} {
		var admitted []string
		e, _ := stepped(t, enginetest.Options{}, engine.Config{Parallel: 2, Now: frozen, Hooks: engine.Hooks{
			Admitted: func(label string, _ time.Duration) { admitted = append(admitted, label) }}})
		c.batch.Tokens, c.chat.Tokens, c.chat.Label = words(t, "batch"), words(t, "chat"), "chat"
		for range 12 {
			submit(t, e, c.batch)
		}
		turns(t, e, 30)
		admitted = nil
		submit(t, e, c.chat)
		turns(t, e, -1)
		if at := slices.Index(admitted, "chat"); at < 0 || at > c.most || len(admitted) != 9 {
			t.Errorf("%s: admitted %q", name, admitted)
		}
	}
}

// The shorter of two prompts is admitted first, and the other must still share its prefix.
func TestReorderedPromptsShareTheirPrefill(t *testing.T) {
	e, _ := stepped(t, enginetest.Options{Batch: 32}, engine.Config{Parallel: 2})
	for i, n := range []int{100, 100, 1} {
		submit(t, e, engine.Request{Tokens: words(t, fmt.Sprint(prompt(200), i)), MaxTokens: n})
	}
	if turns(t, e, -1); e.Stats().Computed != 203 {
		t.Errorf("%d prompt tokens computed, want 203", e.Stats().Computed)
	}
}

func TestOneTenantCannotFillTheQueue(t *testing.T) {
	for _, replicas := range []int{1, 2} {
		config := engine.Config{Parallel: 1, QueueLimit: 6}
		e, _ := stepped(t, enginetest.Options{}, config)
		if replicas > 1 {
			other, _ := stepped(t, enginetest.Options{}, config)
			e.AddReplica(other)
		}
		for i, want := range []int{replicas + 6, 3, 2} {
			got, err := -1, error(nil)
			for ; err == nil; got++ {
				_, err = e.Submit(t.Context(), engine.Request{Tokens: words(t, "x"), Salt: fmt.Sprint(i)})
			}
			if !is[*engine.QueueFullError](err) || got != want {
				t.Errorf("%d replicas: tenant %d queued %d, want %d; then %v", replicas, i, got, want, err)
			}
		}
	}
}

func TestOneTenantCannotFillThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := engine.NewPool(engine.PoolConfig{WaiterLimit: 4, Estimate: func(engine.Spec) (engine.Memory, error) { return engine.Memory{}, nil },
			Load: func(ctx context.Context, _ engine.Spec) (*engine.Engine, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}})
		defer p.Close(t.Context())
		for i, want := range []int{4, 6} {
			for range 10 {
				go p.Acquire(engine.WithClient(t.Context(), fmt.Sprint(i), 0), engine.Spec{Name: "m"})
			}
			if synctest.Wait(); p.Waiting() != want {
				t.Errorf("%d wait after tenant %d, want %d", p.Waiting(), i, want)
			}
		}
	})
}

func TestWhoYields(t *testing.T) {
	type r = engine.Request
	for name, c := range map[string]struct {
		running []r
		waiting r
		noCache bool
		want    []string
	}{
		"the lowest priority":      {running: []r{{Label: "a"}, {Label: "b", Priority: -1}}, waiting: r{Priority: 1}, want: []string{"b"}},
		"a tenant with all slots":  {running: []r{{Label: "a"}, {Label: "b"}}, waiting: r{Salt: "other"}, want: []string{"a"}},
		"a request with all slots": {running: []r{{Label: "a"}, {Label: "a"}}, want: []string{"a"}},
		"not an equal":             {running: []r{{Label: "a"}, {Label: "b"}}},
		"not a tenant's only slot": {running: []r{{Salt: "a"}, {Salt: "b"}}},
		"not a higher priority":    {running: []r{{Priority: 1}, {Priority: 1}}, waiting: r{Salt: "other"}},
		"not just before its end":  {running: []r{{MaxTokens: 25}}, waiting: r{Priority: 1}},
		"not without a cache":      {running: []r{{}}, waiting: r{Priority: 1}, noCache: true},
	} {
		now, store, yielded := frozen(), newShelf(4), []string(nil)
		e, _ := stepped(t, enginetest.Options{Sequences: len(c.running)}, engine.Config{Now: func() time.Time { return now }, StallTime: time.Hour,
			Hooks: engine.Hooks{Yielded: func(label string, _ int) { yielded = append(yielded, label) }}})
		for i, r := range c.running {
			if r.Tokens = words(t, fmt.Sprint(i, "long")); !c.noCache {
				r.Blocks = store.open(r.Tokens, r.Salt)
			}
			submit(t, e, r)
		}
		turns(t, e, 5)
		c.waiting.Tokens, c.waiting.MaxTokens = words(t, "short"), 3
		short := submit(t, e, c.waiting)
		if turns(t, e, 5); yielded != nil {
			t.Errorf("%s: %q yielded before YieldTime", name, yielded)
		}
		now = now.Add(2 * time.Second)
		turns(t, e, 8)
		if ended := short.Result().Reason != ""; !slices.Equal(yielded, c.want) || ended != (c.want != nil) || e.Stats().Running != len(c.running) {
			t.Errorf("%s: yielded %q, want %q; the short one: %+v", name, yielded, c.want, short.Result())
		}
	}
}

// Random tenants and priorities compete for few slots, also on a pipeline. Every request ends with
// the text of a lone run, and yielding computes no full block again.
func TestRandomYielding(t *testing.T) {
	seeds, yields := uint64(100), 0
	if testing.Short() {
		seeds = 20
	} else {
		need.Slow(t)
	}
	for seed := range seeds {
		synctest.Test(t, func(t *testing.T) { yields += randomYielding(t, seed) })
	}
	if yields < int(seeds) {
		t.Errorf("only %d yields in %d runs", yields, seeds)
	}
}

func randomYielding(t *testing.T, seed uint64) int {
	const block = 4
	r := rand.New(rand.NewPCG(seed, 3))
	var yields, decoded, needed atomic.Int64
	o := enginetest.Options{Context: 400, Batch: 16, Sequences: 1 + r.IntN(3)}
	counted := o
	counted.FailDecode = func(_ int, b *engine.Batch) error {
		decoded.Add(int64(b.Len()))
		return nil
	}
	config := engine.Config{YieldTime: 100 * time.Millisecond, Hooks: engine.Hooks{Yielded: func(string, int) { yields.Add(1) }}}
	e, store := newStaged(t, counted, 1+r.IntN(3)).engine(config), newShelf(block)
	var clients sync.WaitGroup
	for i := range 12 {
		request := engine.Request{Label: fmt.Sprint(r.IntN(4)), Salt: fmt.Sprint(r.IntN(3)), Priority: r.IntN(3) - 1,
			Tokens: words(t, fmt.Sprint(i, prompt(r.IntN(250)))), MaxTokens: 1 + r.IntN(100)}
		want, delay, patience := alone(t, o, request), time.Duration(r.IntN(3000))*time.Millisecond, time.Hour
		if r.IntN(5) == 0 {
			patience = time.Duration(1+r.IntN(1000)) * time.Millisecond
		}
		needed.Add(int64(len(request.Tokens) + request.MaxTokens))
		clients.Go(func() {
			time.Sleep(delay)
			request.Blocks = store.open(request.Tokens, request.Salt)
			s := submit(t, e, request)
			defer time.AfterFunc(patience, s.Cancel).Stop()
			if got, err := readAll(t, s); got != want && (patience == time.Hour || !errors.Is(err, context.Canceled)) {
				t.Errorf("seed %d: got %q, %v; alone %q", seed, got, err, want)
			}
		})
	}
	clients.Wait()
	// Before a restore rate is measured, fewer than 16 tokens are computed instead.
	if extra := decoded.Load() - needed.Load(); extra > yields.Load()*(16+block) || store.inUse.Load() != 0 {
		t.Errorf("seed %d: %d tokens computed again for %d yields; %d uses of blocks open", seed, extra, yields.Load(), store.inUse.Load())
	}
	return int(yields.Load())
}

// Under a flood of high-priority requests, a low-priority one advances in turns until it ends.
func TestLowPriorityEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, store := enginetest.Options{Sequences: 1, StepTime: 100 * time.Millisecond}, newShelf(4)
		e, _ := start(t, o, engine.Config{})
		r := engine.Request{Tokens: words(t, "low"), Priority: -1, MaxTokens: 80}
		want := alone(t, o, r)
		r.Blocks = store.open(r.Tokens, "")
		low := submit(t, e, r)
		var flood sync.WaitGroup
		var served atomic.Int32
		for range 3 {
			flood.Go(func() {
				for low.Result().Reason == "" && served.Add(1) < 1000 {
					ask(t, e, engine.Request{Tokens: words(t, "high"), Salt: "high", MaxTokens: 10})
				}
			})
		}
		got := read(t, low)
		if flood.Wait(); got != want || served.Load() < 20 || served.Load() >= 1000 {
			t.Errorf("after %d other requests: %q, alone %q", served.Load(), got, want)
		}
	})
}

// Beside any number of long jobs, with or without keys, a query waits for one of their steps at most.
func TestQueryWaitsForOneBatch(t *testing.T) {
	const step = time.Second
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 4))
			ranks, tenants := r.IntN(2) == 0, 1+r.IntN(3)
			e, _ := start(t, enginetest.Options{Pooled: true, Ranks: ranks, Batch: 64, Sequences: 4 << r.IntN(3), TokenTime: step / 64}, engine.Config{})
			run := func(ctx context.Context, tenant int, inputs [][]engine.Token) (err error) {
				if ctx = engine.WithClient(ctx, fmt.Sprint(tenant), 0); ranks {
					_, err = e.Rank(ctx, inputs)
				} else {
					_, err = e.Embed(ctx, inputs)
				}
				return err
			}
			var jobs sync.WaitGroup
			for range 1 + r.IntN(3) {
				documents, tenant := make([][]engine.Token, 300), r.IntN(tenants)
				for i := range documents {
					documents[i] = words(t, prompt(1+r.IntN(60)))
				}
				jobs.Go(func() {
					if err := run(t.Context(), tenant, documents); err != nil {
						t.Error(err)
					}
				})
			}
			for range 20 {
				time.Sleep(time.Duration(1+r.IntN(2000)) * time.Millisecond)
				begin := time.Now()
				if err := run(t.Context(), r.IntN(tenants), [][]engine.Token{words(t, "4tok")}); err != nil || time.Since(begin) > step+4*step/64 {
					t.Errorf("seed %d: a query took %v: %v", seed, time.Since(begin), err)
				}
			}
			if e.Stats().Queued == 0 {
				t.Errorf("seed %d: the jobs ended before the queries", seed)
			}
			jobs.Wait()
		})
	}
}

// With room for one model, a chat waits for neither a whole job nor a reload after every batch.
func TestChatPassesAnEmbeddingJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const load, step = 3 * time.Second, time.Second
		var loads atomic.Int32
		p := engine.NewPool(engine.PoolConfig{MaxLoaded: 1, KeepAlive: -1, Estimate: func(engine.Spec) (engine.Memory, error) { return engine.Memory{}, nil },
			Load: func(_ context.Context, s engine.Spec) (*engine.Engine, error) {
				loads.Add(1)
				time.Sleep(load)
				return engine.New(enginetest.New(enginetest.Options{Pooled: s.Embeddings, Sequences: 2, StepTime: step}), engine.Config{}), nil
			}})
		defer p.Close(t.Context())
		var documents [][]engine.Token
		for i := range 100 {
			documents = append(documents, words(t, fmt.Sprint(i)))
		}
		var vectors [][]float32
		var job sync.WaitGroup
		job.Go(func() {
			for len(vectors) < len(documents) {
				lease, _ := p.Acquire(t.Context(), engine.Spec{Name: "embedder", Embeddings: true})
				part, err := lease.Embed(t.Context(), documents[len(vectors):], true)
				if lease.Release(nil); err != nil || len(part) < min(6, len(documents)-len(vectors)) {
					t.Errorf("%d vectors for one load: %v", len(part), err)
					return
				}
				vectors = append(vectors, part...)
			}
		})
		for range 3 {
			time.Sleep(load + step/2)
			begin := time.Now()
			lease, _ := p.Acquire(t.Context(), engine.Spec{Name: "chat"})
			if lease.Release(nil); time.Since(begin) > 2*load+step {
				t.Errorf("a chat waited for %v", time.Since(begin))
			}
		}
		if job.Wait(); loads.Load() != 7 {
			t.Errorf("%d loads, want 7", loads.Load())
		}
		for i, v := range vectors {
			if !slices.Equal(v, embedAlone(t, documents[i])) {
				t.Fatalf("vector %d is that of another document", i)
			}
		}
	})
}

func TestOnlyAQueuedSequenceCanBeWithdrawn(t *testing.T) {
	e, _ := stepped(t, enginetest.Options{}, engine.Config{Parallel: 1})
	request := engine.Request{Tokens: words(t, "hello"), MaxTokens: 20}
	running, queued := submit(t, e, request), submit(t, e, request)
	turns(t, e, 3)
	<-running.Seated()
	if cost, tokens := queued.Backlog(); cost != 20 || tokens != len(request.Tokens) {
		t.Errorf("the queued one costs %d, and has %d tokens", cost, tokens)
	}
	if running.Withdraw() || !queued.Withdraw() || queued.Withdraw() {
		t.Error("only the queued one should be withdrawn, and only once")
	}
	turns(t, e, -1)
	if running.Result().Generated != 20 || queued.Result().Reason != engine.FinishCancelled {
		t.Errorf("%+v, %+v", running.Result(), queued.Result())
	}
}
