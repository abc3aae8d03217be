package config

import (
	"slices"
	"strings"
	"testing"
)

func FuzzModelGPUs(f *testing.F) {
	for _, seed := range []string{"qwen3:8b=CUDA0+CUDA1", "a:latest=CUDA0", "a", "a=", "=CUDA0", "a=CUDA0+"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, value string) {
		var c Config
		if modelGPUsOption().set(&c, value) != nil {
			return
		}
		model, _, _ := strings.Cut(value, "=")
		gpus := c.GPUsOf(model)
		if model+"="+strings.Join(gpus, "+") != value || slices.Contains(gpus, "") || c.GPUsOf("x"+model) != nil {
			t.Errorf("%q ties %q to %q", value, model, gpus)
		}
	})
}
