package recommend

import (
	"slices"
	"strings"
	"testing"
)

func TestTheOfferCountsAGPUThatAwaitsTheEngine(t *testing.T) {
	c := clusterOf(t, "ram=32GiB")
	mc := &c.machines[0]
	mc.stock = false
	mc.installs = true
	mc.decode = 20e9
	idleGPUs{true, clusterOf(t, "24GiB").machines[0].devices}.count(mc)
	first := c.offer(catalog())
	if !strings.Contains(first.Offer.Model, "27B") || first.Slow {
		t.Errorf("%+v", first.Offer)
	}
	for _, e := range []*Estimate{first.Offer, first.Quick} {
		if e.Devices != "GPU" || !e.NeedsEngine || e.Measured {
			t.Errorf("%+v", e)
		}
	}
}

func TestNothingTooSlowIsBest(t *testing.T) {
	c := clusterOf(t, "ram=32GiB")
	c.machines[0].decode = 2e9
	c.machines[0].prefill = 2e10
	r := c.report(catalog(), func(string) bool { return false })
	for _, s := range r.Models {
		if slices.Contains(s.Uses, "coding") && !strings.HasPrefix(s.Purpose, "Too slow for ") {
			t.Errorf("%s: %s", s.Purpose, s.Summary)
		}
	}
	if best(r, "coding").Model == "" {
		t.Errorf("no model for agents: %+v", r)
	}
	if first := c.offer(catalog()); !first.Slow {
		t.Errorf("%+v", first.Offer)
	}
}
