package runner

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models/gguf"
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
	r.Traffic = c.traffic.workload(capacity.Workload{}).Traffic
	l, err := engine.PlanLayout(r)
	if err != nil {
		c.t.Fatal(err)
	}
	c.current = newPlacement(r, l, &c.traffic, 0, c.now)
	c.loads = append(c.loads, len(l.Offload.GPUs))
}

// serve runs rounds of concurrent requests, 10 s each.
func (c *twoCards) serve(rounds, streams, prompt int) {
	for range rounds {
		if c.current == nil {
			c.load()
		}
		if p := c.current; p.reviewDue(c.now) {
			p.count(p.compare(p.request, nil), c.now)
		}
		if c.current.pays(c.now, false, 0) {
			c.current.moved(c.now)
			c.load()
		}
		c.now = c.now.Add(10 * time.Second)
		for range streams {
			c.traffic.record(engine.Result{PromptTokens: prompt, Generated: 300}, 10*time.Second, c.now)
			c.current.record(10 * time.Second)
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

// A game holds some of a GPU during the load, and then leaves more or less of it.
func TestAReviewFindsFreedMemory(t *testing.T) {
	dense, experts := qwen35("qwen35", 32, 4096, 4, 4096, 9, 0), qwen35("qwen35moe", 40, 2048, 2, 4096, 34.7, 32.2)
	for name, c := range map[string]struct {
		file          *gguf.File
		atLoad, later int64 // MiB that other programs leave
		faster        bool
	}{
		"from the CPU":           {dense, 200, 12 << 10, true},
		"more layers":            {dense, 4 << 10, 12 << 10, true},
		"more experts":           {experts, 8 << 10, 12 << 10, true},
		"the game goes on":       {dense, 4 << 10, 4 << 10, false},
		"the game takes more":    {dense, 4 << 10, 3 << 10, false},
		"too large for the card": {experts, 12 << 10, 12 << 10, false},
	} {
		r := onGPU(c.file, 12<<10)
		r.Devices[0].FreeBytes = c.atLoad << 20
		l, err := engine.PlanLayout(r)
		if err != nil {
			t.Fatal(err)
		}
		p := newPlacement(r, l, &traffic{}, 0, time.Now())
		r.Devices = slices.Clone(r.Devices)
		r.Devices[0].FreeBytes = max(0, c.later<<20-charged(l, engine.Spec{}).Device)
		r.Devices = p.withoutModel(r.Devices, []engine.Layout{l})
		if faster := p.compare(r, nil); (faster != nil) != c.faster {
			t.Errorf("%s: %v is followed by %+v", name, l, faster)
		}
	}
}

func TestAReviewFollowsACorrectedCard(t *testing.T) {
	r := onGPU(qwen35("qwen35", 32, 4096, 4, 4096, 9, 0), 24<<10)
	r.Devices = slices.Repeat(r.Devices, 2)
	r.Devices[0].Speed = layout.Speed{Prefill: 2e12, Decode: 150e9}
	r.Devices[1].Name, r.Devices[1].Speed = "second", layout.Speed{Prefill: 10e12, Decode: 320e9}
	l, err := engine.PlanLayout(r)
	if err != nil {
		t.Fatal(err)
	}
	p := newPlacement(r, l, &traffic{}, 0, time.Now())
	if faster := p.compare(r, nil); faster != nil {
		t.Fatalf("with the same speeds, %v is followed by %v", l, faster.layout)
	}
	r.Devices = slices.Clone(r.Devices)
	r.Devices[0].Speed = layout.Speed{Prefill: 30e12, Decode: 760e9}
	if faster := p.compare(r, nil); faster == nil || faster.layout.Offload.GPUs[0] != "GPU" || faster.gain < 0.5 {
		t.Errorf("%v is followed by %+v", l, faster)
	}
}
