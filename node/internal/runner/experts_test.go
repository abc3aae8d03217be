package runner

import (
	"testing"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models/gguf"
)

func TestTheFirstLoadOfExpertsOnTheCPU(t *testing.T) {
	large, small := qwen35("qwen35moe", 48, 3072, 2, 8192, 113, 107), qwen35("qwen35moe", 40, 2048, 2, 4096, 34.7, 32.2)
	chat := capacity.Traffic{Prompt: 100, Response: 400, Streams: 1}
	for name, c := range map[string]struct {
		file           *gguf.File
		mib            int64
		traffic        capacity.Traffic
		context, batch int // the least, and exactly
	}{
		"a 122B on 24 GiB":          {large, 24 << 10, capacity.Traffic{}, 77824, 4096},
		"a 35B on 16 GiB":           {small, 16 << 10, capacity.Traffic{}, 77824, 2048},
		"a 35B on 12 GiB":           {small, 12 << 10, capacity.Traffic{}, 77824, 2048},
		"a 35B on 8 GiB":            {small, 8 << 10, capacity.Traffic{}, 77824, 4096},
		"a 35B for a chat's owner":  {small, 12 << 10, chat, 8192, 2048},
		"a 122B for a chat's owner": {large, 24 << 10, chat, 8192, 2048},
	} {
		r := onGPU(c.file, c.mib)
		r.Host, r.Traffic, r.WidensBatch, r.Sharing.OnGPU = 80<<30, c.traffic, true, true
		r, _ = layout.Growing(r)
		l, err := engine.PlanLayout(r)
		if err != nil || l.Shape.Context < c.context || l.Shape.Context > c.context+capacity.ContextTarget || l.Shape.MicroBatch != c.batch {
			t.Errorf("%s: %v, %v", name, l, err)
		}
	}
}

func TestOneLongPromptWidensTheNextLoad(t *testing.T) {
	r := onGPU(qwen35("qwen35moe", 40, 2048, 2, 4096, 32.2, 29.9), 11653)
	r.Shape.FewOutputs, r.Sharing.OnGPU, r.WidensBatch = true, true, true
	r.Need, r.Ahead = 102400, 102400
	r.Shape.MTP = false
	r.Devices[0].Speed = layout.Speed{Prefill: 10e12, Decode: 320e9}
	for prompt, want := range map[float64]int{2000: 2048, 8300: 4096} {
		r.Traffic = layout.Traffic{}.With(layout.Traffic{Prompt: prompt, Response: 100, Streams: 1})
		if l, err := engine.PlanLayout(r.At(17000)); err != nil || l.Shape.MicroBatch != want {
			t.Errorf("after a prompt of %v tokens: %v, %v; want micro-batches of %d", prompt, l, err, want)
		}
	}
}
