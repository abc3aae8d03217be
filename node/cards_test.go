package node_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/platform"
	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/nodetest"
)

// unequalCards has two models of the size of longModel. Each card holds one of them.
func unequalCards(t *testing.T, h *household.House, flags string) household.Spec {
	card := func(name string, mib int64, speed float64) engine.Device {
		return engine.Device{Name: name, Kind: "gpu", FreeBytes: mib << 20, TotalBytes: mib << 20, Speed: layout.Speed{Prefill: 30 * speed, Decode: speed}}
	}
	other := longModel()
	other.Seed++
	spec := longModelSpec(t, h, " --model "+h.WriteModel("other", other.Bytes())+" "+flags)
	spec.GPU, spec.Cards = 0, []engine.Device{card("slow", 1010, 200e9), card("fast", 1000, 800e9)}
	return spec
}

func TestHouseholdPlacesModelsOnUnequalCards(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // a GPU lock of its own
	for flags, want := range map[string][]string{
		"":                        {"tiny.gguf[fast]", "tiny.gguf[slow]", "other.gguf[slow]"}, // the replica yields
		"--model-gpus tiny=slow":  {"tiny.gguf[slow]", "other.gguf[fast]"},
		"--model-gpus tiny=CPU":   {"tiny.gguf[]", "other.gguf[fast]", "other.gguf[slow]"},
		"--model-gpus other=fast": {"tiny.gguf[fast]", "tiny.gguf[slow]", "other.gguf[fast]", "tiny.gguf[slow]"},
	} {
		t.Run(flags, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				m := h.Start(unequalCards(t, h, flags))
				for _, model := range slices.Repeat([]string{nodetest.Model, "other"}, 3) {
					elapse(3 * time.Second)
					mustComplete(t, m, promptOf(model, 0, 10, 1))
				}
				var got []string
				for _, l := range m.Loads() {
					got = append(got, fmt.Sprint(filepath.Base(l.Options.Path), l.Options.GPUs))
				}
				if !slices.Equal(got, want) {
					t.Errorf("loads: %v, want %v", got, want)
				}
			})
		})
	}
}

func TestATieHoldsForEveryNameOfAnEngine(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir()) // a GPU lock of its own
	for flags, want := range map[string]string{
		"--model-gpus tiny=slow":                          "[slow]",
		"--model-gpus tiny=CPU":                           "[]",
		"--model-gpus derived=slow":                       "[slow]",
		"--model-gpus derived=fast --model-gpus tiny=CPU": "[]",
	} {
		t.Run(flags, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				m := h.Start(unequalCards(t, h, flags))
				if status, _, body := m.Post("/api/create", `{"model": "derived", "from": "tiny", "system": "Be brief.", "stream": false}`); status != 200 {
					t.Fatal(body)
				}
				for _, first := range []string{"derived", nodetest.Model} {
					m.Post("/admin/models/load", `{"model": "tiny", "loaded": false}`)
					before := len(m.Loads())
					mustComplete(t, m, promptOf(first, 0, 10, 1))
					if loads := m.Loads()[before:]; len(loads) != 1 || fmt.Sprint(loads[0].Options.GPUs) != want {
						t.Errorf("%s has caused the loads %+v, want one on %s", first, loads, want)
					}
				}
				if _, status := m.Get("/admin/status"); strings.Contains(status, "derived=fast has no effect") != strings.Contains(flags, "fast") {
					t.Errorf("the warnings are wrong: %s", status)
				}
			})
		})
	}
}

func TestRAMTierFollowsTheConversation(t *testing.T) {
	if !platform.Overcommits() {
		t.Skip("the RAM tier grows only where memory is taken as it fills")
	}
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := longModelSpec(t, h, " --kv-ram auto --kv-disk 0")
		spec.Memory = 2 << 30
		m := h.Start(spec)
		budgetAfter := func(tokens int) int64 {
			mustComplete(t, m, promptOf(nodetest.Model, 0, tokens, 1))
			return layoutStatus(m.Node).KV.RAM.Budget
		}
		const tokens, bytes = 10000, 10000 * 32 << 10
		start, long, title := budgetAfter(10), budgetAfter(tokens), budgetAfter(10)
		elapse(21 * time.Minute)
		if later := budgetAfter(10); start >= bytes || long < bytes || title != long || later != start {
			t.Errorf("%d bytes at the start, %d for a long request, %d after a short one, %d later", start, long, title, later)
		}
	})
}
