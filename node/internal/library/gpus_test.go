package library

import (
	"slices"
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
		for _, size := range found.Bytes {
			gib = append(gib, size>>30)
		}
		if found.Present != tt.present || !slices.Equal(gib, tt.gib) {
			t.Errorf("%s: %+v", name, found)
		}
	}
}
