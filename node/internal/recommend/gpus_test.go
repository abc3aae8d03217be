package recommend

import (
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"tandem/node/engine/install"
)

func TestGPUsAreFoundWithoutTheEngine(t *testing.T) {
	rtx := []install.Card{{Name: "RTX 3090", Capability: "8.6", MemoryBytes: 24 << 30}}
	amd := func(vram string) fstest.MapFS {
		return fstest.MapFS{"dev/dri/renderD128": {}, "sys/bus/pci/drivers/amdgpu/0000:03:00.0/mem_info_vram_total": {Data: []byte(vram + "\n")}}
	}
	for name, tt := range map[string]struct {
		machine install.Machine
		root    fstest.MapFS
		present bool
		gib     []int64
	}{
		"none":                  {},
		"NVIDIA":                {install.Machine{Cards: rtx}, nil, true, []int64{24}},
		"CUDA uses no AMD card": {install.Machine{Cards: rtx}, amd("17179869184"), true, []int64{24}},
		"Vulkan uses both":      {install.Machine{Cards: rtx, Driver: "535.1"}, amd("17179869184"), true, []int64{24, 16}},
		"no build runs":         {install.Machine{Cards: rtx, Glibc: "2.31"}, nil, false, nil},
		"unknown memory":        {install.Machine{Cards: []install.Card{{Name: "GB10"}}}, nil, true, nil},
		"integrated":            {install.Machine{}, amd("536870912"), true, nil},
	} {
		found := findGPUs(tt.machine, tt.root, "linux/amd64")
		var gib []int64
		for _, d := range found.devices {
			gib = append(gib, d.TotalBytes>>30)
		}
		if found.present != tt.present || !slices.Equal(gib, tt.gib) {
			t.Errorf("%s: %+v", name, found)
		}
	}
}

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
