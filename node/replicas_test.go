package node_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/engine/llama"
	"tandem/node/nodetest"
)

// twoGPUs starts a node whose model has one slot per GPU, and returns a list of its loads so far.
func twoGPUs(t *testing.T, start func(testing.TB, enginetest.Options, func(*node.Config)) *nodetest.Node, splitMode string) (*nodetest.Node, func() []string) {
	t.Setenv("TMPDIR", t.TempDir()) // a GPU lock of its own
	var mu sync.Mutex
	var loads []string
	n := start(t, enginetest.Options{StepTime: 5 * time.Millisecond, TokenTime: 100 * time.Microsecond}, func(c *node.Config) {
		automaticLayout(t, c, 5000)
		gpus, load := slices.Repeat(c.Devices(), 2), c.LoadBackend
		gpus[1].Name = "GPU1"
		c.SplitMode, c.Parallel, c.Auto.Parallel = splitMode, 1, false
		c.Devices = func() []engine.Device { return slices.Clone(gpus) }
		c.LoadBackend = func(ctx context.Context, o llama.Options) (engine.Backend, error) {
			mu.Lock()
			defer mu.Unlock()
			loads = append(loads, fmt.Sprint(o.SplitMode, o.GPUs, o.Context))
			return load(ctx, o)
		}
	})
	return n, func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(loads)
	}
}

func TestReplicaSharesPrefixCacheAndFollowsReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, loads := twoGPUs(t, startVirtual, "auto")
		replicated := func(s node.Status) bool {
			return len(s.Models) == 1 && s.Models[0].Slots == 2 && strings.Contains(s.Models[0].Layout, "replica on GPU1")
		}
		n.Until("there is a replica", replicated)
		first, _ := ask(t, n, essay(2000, ""), 200)
		stored(n, first.Usage.PromptTokens/64)
		for range 20 { // until two requests overlap
			var clients sync.WaitGroup
			for range 2 {
				clients.Go(func() {
					if got, _ := ask(t, n, essay(2000, ""), 200); got.Usage.Details.Cached < 2000-64 {
						t.Errorf("usage %+v", got.Usage)
					}
				})
			}
			if clients.Wait(); layoutStatus(n).Models[0].Restored > 0 {
				break
			}
		}
		if m := layoutStatus(n).Models[0]; m.Restored < 2000-64 || strings.Contains(m.Layout, " 0 tokens generated") {
			t.Errorf("the replica did not serve from the prefix cache: %+v", m)
		}
		n.Post("/api/generate", `{"model":"tiny","prompt":"a","stream":false,"options":{"num_ctx":65536,"num_predict":2}}`)
		n.Until("there is a replica again", replicated)
		if got := strings.Join(loads(), ", "); got != "[GPU0] 32768, [GPU1] 32768, [GPU0] 65536, [GPU1] 65536" {
			t.Errorf("loads: %s", got)
		}
		n.AtRest()
	})
}

func TestSplitModeReachesTheDriver(t *testing.T) {
	for mode, want := range map[string]string{"layer": "layer[GPU0] 32768", "row": "row[GPU0 GPU1] 32768"} {
		n, loads := twoGPUs(t, nodetest.Start, mode)
		ask(t, n, essay(100, ""), 200)
		if got := loads(); !slices.Equal(got, []string{want}) {
			t.Errorf("%s: %v", mode, got)
		}
	}
}
