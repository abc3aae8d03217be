package runner

import (
	"testing"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
)

func TestWorkloadFollowsRequestsAndHistory(t *testing.T) {
	var recent traffic
	serve := func(prompt, numCtx int) {
		recent.ask(ContextNeed(prompt, 0, numCtx))
		recent.record(engine.Result{PromptTokens: prompt, Generated: 10}, time.Second, time.Now())
	}
	expect := func(when string, history, want int) {
		t.Helper()
		if got := recent.workload(capacity.Workload{Context: history}).Context; got != want {
			t.Errorf("%s: %d tokens, want %d", when, got, want)
		}
	}
	expect("after a restart", 76000, 76000)
	serve(300, 0)
	expect("after a title", 76000, 76000)
	serve(5, 90000)
	serve(300, 0)
	expect("after num_ctx and a title", 76000, 90000)
	recent.shorten(20000)
	serve(300, 0)
	expect("after the return to the fast layout", 76000, 20000)
	serve(30000, 0)
	expect("after another long request", 76000, 90000)
	for range recentRequests {
		serve(300, 0)
	}
	expect("after a session of short requests", 0, 300+responseReserve)
}

func TestOnlyLostTimeEndsALongContext(t *testing.T) {
	for name, c := range map[string]struct {
		long, short int
		took        time.Duration // by each short request
		returns     bool
	}{
		"titles after a document":   {1, 5, time.Second, false},
		"a chat after a document":   {1, 3, 20 * time.Second, true},
		"an agent that compacts":    {12, 6, 20 * time.Second, false},
		"a long chat after its day": {100, 40, 20 * time.Second, true},
	} {
		var s stretch
		s.begin(20000, 0.5, capacity.Workload{Reload: 10}, 0)
		for range c.long {
			s.served(40000, time.Minute)
		}
		for range c.short {
			s.served(5000, c.took)
		}
		if s.pays() != c.returns {
			t.Errorf("%s: it returns to the fast layout: %v", name, !c.returns)
		}
		if s.served(40000, time.Minute); s.pays() {
			t.Errorf("%s: it returns right after a long request", name)
		}
	}
}

func TestAReloadForATrialKeepsTheContext(t *testing.T) {
	r := onGPU(qwen35("qwen35moe", 40, 2048, 2, 4096, 34.7, 32.2), 12<<10)
	r.Need = 77824
	r.Ahead = r.Need
	r, _ = layout.Growing(r)
	if l, err := engine.PlanLayout(r); err != nil || l.Shape.Context != 77824 {
		t.Errorf("%v, %v", l, err)
	}
}
