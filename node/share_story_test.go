package node_test

import (
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
)

func TestAHelperThatLeavesIsCreditedAndExplained(t *testing.T) {
	for why, leave := range map[string]func(*household.Machine){
		"it was paused":         func(m *household.Machine) { m.Post("/admin/cluster/pause", "{}") },
		"it was stopped":        func(m *household.Machine) { m.Restart() },
		"it unloaded the model": func(m *household.Machine) { m.Post("/api/generate", `{"model":"tiny","keep_alive":0}`) },
	} {
		t.Run(why, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				spec := tinySpec(h, sharingEngine(false), "")
				s := startSharing(t, h, spec, spec)
				var owner sync.WaitGroup
				owner.Go(func() {
					time.Sleep(documentTime / 3)
					leave(s.helper)
				})
				told := storyOf(t.Context(), t, s.owner, "tiny", sharedDocument(1), 4)
				owner.Wait()
				if !strings.HasSuffix(told.Summary, "n2 helped with only a part, because "+why+".") {
					t.Error(told.Summary)
				}
				// It computed half of the layers of about two thirds of the prompt.
				if report, at := usageAt(t, s.owner); report.Nodes[at["n2"]].Share < 0.25 || report.Nodes[at["n2"]].Share > 0.4 {
					t.Error(report.Summary)
				}
			})
		})
	}
}
