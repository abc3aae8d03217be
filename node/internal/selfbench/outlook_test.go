package selfbench_test

import (
	"testing"

	"tandem/node/engine"
	"tandem/node/internal/selfbench"
)

// On a slow wire a long prompt stays here, on a fast one its KV is fetched.
func TestOutlooks(t *testing.T) {
	f := selfbench.Figures()
	f.Prefill = []selfbench.PrefillPoint{{Tokens: 64, Ms: 8}, {Tokens: 1024, Ms: 128}} // 8,000 tokens/s
	r := selfbench.Blend(f, engine.Stats{})
	r.KVBytes = 114688
	list := selfbench.Outlooks(r)
	if len(list) != 4 {
		t.Fatalf("%+v", list)
	}
	slow, fast := list[0], list[3]
	if !selfbench.Near(slow.LocalMs, 1000) || slow.FetchedMs < 7000 || slow.RemoteMs < 7000 || slow.Choice != "local prefill; if cached remotely, computed" {
		t.Errorf("1 Gbit/s: %+v", slow)
	}
	if fast.FetchedMs > fast.LocalMs+500 || fast.FetchedMs <= 0 {
		t.Errorf("100 Gbit/s: %+v", fast)
	}
	if selfbench.Outlooks(selfbench.ModelRates{}) != nil {
		t.Error("an outlook of nothing")
	}
}
