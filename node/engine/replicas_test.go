package engine_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// withReplica runs a test in virtual time on two engines of two slots each.
func withReplica(t *testing.T, test func(t *testing.T, first, second *engine.Engine, replica *engine.Replica)) {
	synctest.Test(t, func(t *testing.T) {
		o, c := enginetest.Options{StepTime: 30 * time.Millisecond}, engine.Config{Parallel: 2, QueueLimit: 1}
		first, _ := start(t, o, c)
		second, _ := start(t, o, c)
		test(t, first, second, first.AddReplica(second))
	})
}

func longRequest(t *testing.T, text string) engine.Request {
	return engine.Request{Tokens: words(t, text), MaxTokens: 10, Sampling: engine.Sampling{IgnoreEOS: true, TopLogprobs: -1}}
}

func TestReplicasShareSlotsAndQueue(t *testing.T) {
	withReplica(t, func(t *testing.T, first, second *engine.Engine, _ *engine.Replica) {
		for i, want := range []int{0, 1, 1, 2, 2} {
			submit(t, first, longRequest(t, fmt.Sprint(i)))
			time.Sleep(31 * time.Millisecond)
			if got := second.Stats().Running; got != want && i != 2 { // the third may go to either
				t.Errorf("the replica runs %d of %d requests, want %d", got, i+1, want)
			}
		}
		if s := first.Stats(); s.Slots != 4 || s.Running != 4 || s.Queued != 1 {
			t.Errorf("stats: %+v", s)
		}
		if _, err := first.Submit(t.Context(), longRequest(t, "x")); !errors.As(err, new(*engine.QueueFullError)) {
			t.Errorf("beyond the queue limit: %v", err)
		}
		time.Sleep(time.Minute)
	})
}

func TestConversationStaysOnItsReplica(t *testing.T) {
	withReplica(t, func(t *testing.T, first, second *engine.Engine, _ *engine.Replica) {
		prompts := []string{strings.Repeat("a", 900), strings.Repeat("b", 900)}
		for _, p := range prompts {
			submit(t, first, longRequest(t, p))
		}
		time.Sleep(time.Minute)
		for _, p := range slices.Backward(prompts) {
			s := submit(t, first, longRequest(t, p+" and more"))
			time.Sleep(time.Minute)
			if got, want := s.Result().CachedTokens, len(words(t, p)); got < want {
				t.Errorf("%d of %d tokens were resident", got, want)
			}
		}
		if got := second.Stats().Generated; got != 20 {
			t.Errorf("the replica generated %d tokens, want 20", got)
		}
	})
}

func TestClosingReplicaFinishesItsRequests(t *testing.T) {
	withReplica(t, func(t *testing.T, first, second *engine.Engine, replica *engine.Replica) {
		submit(t, first, longRequest(t, "a"))
		submit(t, first, longRequest(t, "b"))
		replica.Close(t.Context())
		submit(t, first, longRequest(t, "b"))
		time.Sleep(time.Minute)
		if s := first.Stats(); s.Generated != 30 || s.Slots != 2 || second.Stats().Generated != 10 {
			t.Errorf("stats: %+v", s)
		}
	})
}

func TestPlanReplica(t *testing.T) {
	for _, c := range []struct {
		model string
		gpus  []int64
		want  string
	}{
		{"Llama-3.1-8B", []int64{24, 12, 24}, "[GPU0]x4 [GPU2]x4 [GPU1]x1"},
		{"Llama-3.1-8B", []int64{24, 4}, "[GPU0]x4"},
		{"Qwen3-32B", []int64{16, 16}, "[GPU0 GPU1]x1"},
		{"Qwen3-32B", []int64{16, 16, 16, 16}, "[GPU0 GPU1]x1 [GPU2 GPU3]x1"},
		{"Qwen3-30B-A3B", []int64{24, 8}, "[GPU0]x2"},
	} {
		r := layoutRequest(c.model, c.gpus...)
		first, err := engine.PlanLayout(r)
		var taken, got []string
		for l, ok := first, err == nil; ok; l, ok = engine.PlanReplica(r, first, taken) {
			taken, got = append(taken, l.Offload.GPUs...), append(got, fmt.Sprintf("%vx%d", l.Offload.GPUs, l.Shape.Sequences))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("%s on %v: %v, want %s", c.model, c.gpus, got, c.want)
		}
	}
}

func TestRowSplitTakesAllGPUs(t *testing.T) {
	r := layoutRequest("Llama-3.1-8B", 24, 24, 1)
	r.AllGPUs = true
	if l, err := engine.PlanLayout(r); err != nil || !slices.Equal(l.Offload.GPUs, []string{"GPU0", "GPU1"}) {
		t.Errorf("%v, %v", l, err)
	}
}

func TestMemoryLimitCoversHostAndGPUs(t *testing.T) {
	for _, gpus := range [][]int64{nil, {4}, {24}, {8, 8}} {
		r := layoutRequest("Llama-3.1-8B", gpus...)
		for r.Limit = gib; r.Limit < 24*gib; r.Limit += gib {
			l, err := engine.PlanLayout(r)
			if r.Limit <= 5*gib {
				if err == nil || !strings.Contains(err.Error(), "--memory-limit") {
					t.Errorf("GPUs %v, limit %d: %v", gpus, r.Limit, err)
				}
			} else if err != nil || l.Memory.Total()+l.Memory.Device > r.Limit {
				t.Errorf("GPUs %v, limit %d: %+v, %v", gpus, r.Limit, l.Memory, err)
			}
		}
	}
	inGarage(t, engine.PoolConfig{MaxLoaded: 4, GPUBudget: 8 * gib, Limit: 5 * gib}, func(g *garage) {
		g.acquire("3gpu").Release(nil)
		g.acquire("3host").Release(nil)
		g.expectLog("+3gpu -3gpu +3host")
	})
}

func TestReservationEvictsAndYields(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 1}, func(g *garage) {
		g.acquire("5a").Release(nil)
		wanted, want := context.WithCancel(g.Context())
		defer want()
		release, err := g.pool.Reserve(g.Context(), "stage", engine.Memory{Weights: 6 * gib}, want)
		if err != nil {
			g.Fatal(err)
		}
		g.acquire("2b").Release(nil)
		if g.expectLog("+5a -5a +2b"); wanted.Err() != nil {
			g.Error("the reservation was recalled although there was room")
		}
		context.AfterFunc(wanted, release)
		g.acquire("5a").Release(nil)
		if wanted.Err() == nil {
			g.Error("reserved memory was used twice")
		}
	})
}

func TestSpareMemoryGoesBeforeAnEngine(t *testing.T) {
	inGarage(t, engine.PoolConfig{MaxLoaded: 2, GPUBudget: 8 * gib}, func(g *garage) {
		g.acquire("4gpu").Release(nil)
		wanted, want := context.WithCancel(g.Context())
		defer want()
		release, ok := g.pool.ReserveSpare("4gpu", engine.Memory{Device: 4 * gib}, want)
		if _, twice := g.pool.ReserveSpare("4gpu", engine.Memory{Device: gib}, want); !ok || twice {
			g.Fatalf("reserved: %v, and beyond the budget: %v", ok, twice)
		}
		context.AfterFunc(wanted, release)
		g.acquire("3gpu").Release(nil)
		g.expectLog("+4gpu +3gpu")
	})
}
