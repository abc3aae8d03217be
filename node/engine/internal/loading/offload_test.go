package loading

import (
	"strings"
	"testing"

	"tandem/node/engine"
)

func TestOffloadBatchOfAWorker(t *testing.T) {
	for name, c := range map[string]struct {
		options engine.LoadOptions
		owners  string
		want    int
	}{
		"8 of 256 experts":     {engine.LoadOptions{CPUExperts: 24, ExpertsRead: 8.0 / 256, MicroBatch: 2048}, "", 128},
		"2 of 8":               {engine.LoadOptions{CPUExperts: 24, ExpertsRead: 2.0 / 8, MicroBatch: 2048}, "", 32},
		"a small micro-batch":  {engine.LoadOptions{CPUExperts: -1, ExpertsRead: 1.0 / 128, MicroBatch: 256}, "", 64},
		"all on the GPU":       {engine.LoadOptions{ExpertsRead: 8.0 / 256, MicroBatch: 2048}, "", 32},
		"an expert cache":      {engine.LoadOptions{CPUExperts: 24, ExpertsRead: 8.0 / 256, MicroBatch: 2048, ExpertCacheBytes: 1}, "", 32},
		"the share is unknown": {engine.LoadOptions{CPUExperts: 24, MicroBatch: 2048}, "", 32},
		"the owner's setting":  {engine.LoadOptions{CPUExperts: 24, ExpertsRead: 8.0 / 256, MicroBatch: 2048}, "16", 16},
	} {
		env := map[string]string{"GGML_OP_OFFLOAD_MIN_BATCH": c.owners}
		getenv := func(name string) string { return env[name] }
		for _, entry := range OffloadEnv(c.options, getenv) {
			name, value, _ := strings.Cut(entry, "=")
			env[name] = value
		}
		if got := OffloadBatch(getenv); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
