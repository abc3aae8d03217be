package runner

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tandem/node/engine"
)

// twoCards plays requests to a model on two equal GPUs, and reloads it as a node does.
type twoCards struct {
	t       *testing.T
	traffic traffic
	current *placement
	now     time.Time
	loads   []int // GPUs of the first engine
}

func (c *twoCards) load() {
	r := onGPU(qwen35("qwen35", 32, 4096, 4, 4096, 9, 0), 24<<10)
	r.Sharing.OnGPU, r.Trained = true, 8192
	r.Devices = slices.Repeat(r.Devices, 2)
	r.Devices[1].Name = "second"
	r.Traffic, _ = c.traffic.recent()
	l, err := engine.PlanLayout(r)
	if err != nil {
		c.t.Fatal(err)
	}
	c.current = newPlacement(r, l, &c.traffic, 0)
	c.current.loaded = c.now
	c.loads = append(c.loads, len(l.Offload.GPUs))
}

// serve runs rounds of concurrent requests, 10 s each.
func (c *twoCards) serve(rounds, streams, prompt int) {
	for range rounds {
		if c.current == nil || c.current.outdated(c.now, 0) {
			c.load()
		}
		c.now = c.now.Add(10 * time.Second)
		for range streams {
			c.current.record(engine.Result{PromptTokens: prompt, Generated: 300, Decode: 10 * time.Second}, c.now)
		}
	}
}

func TestPlacementFollowsLastingTraffic(t *testing.T) {
	c := twoCards{t: t, now: time.Now()}
	for _, phase := range []struct {
		name                    string
		rounds, streams, prompt int
		loads                   []int
	}{
		{"an agent", 100, 1, 4000, []int{2}},
		{"a burst", 2, 4, 200, []int{2}},
		{"one chat", 100, 1, 50, []int{2}},
		{"four chats", 100, 4, 200, []int{2, 1}},
		{"one chat again", 100, 1, 50, []int{2, 1}},
		{"an agent again", 100, 1, 4000, []int{2, 1, 2}},
	} {
		c.serve(phase.rounds, phase.streams, phase.prompt)
		if !slices.Equal(c.loads, phase.loads) {
			t.Fatalf("after %s: loads on %v GPUs, want %v", phase.name, c.loads, phase.loads)
		}
	}
}

// Each seed draws two hours of requests from one distribution.
func TestSteadyTrafficDoesNotFlap(t *testing.T) {
	for seed := range uint64(4) {
		random := rand.New(rand.NewPCG(seed, 0))
		c := twoCards{t: t, now: time.Now()}
		crowded, prompt := random.Float64()*random.Float64(), 1+random.IntN(8000)
		for range 720 {
			streams := 1
			if random.Float64() < crowded {
				streams += 1 + random.IntN(3)
			}
			c.serve(1, streams, random.IntN(prompt))
		}
		if len(c.loads) > 2 {
			t.Errorf("seed %d: loads on %v GPUs", seed, c.loads)
		}
	}
}
