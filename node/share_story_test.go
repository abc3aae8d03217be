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
				_, head := ask(t, s.owner, chat(sharedDocument(1), `,"max_tokens":4`), 200)
				owner.Wait()
				_, told := s.owner.Get("/v1/requests/" + head.Get("X-Tandem-Request-Id") + "/story")
				if !strings.Contains(told, "n2 helped with only a part, because "+why+".") {
					t.Error(told)
				}
				// It computed half of the layers of about two thirds of the prompt.
				if report, at := usageAt(t, s.owner); report.Nodes[at["n2"]].Share < 0.25 || report.Nodes[at["n2"]].Share > 0.4 {
					t.Error(report.Summary)
				}
			})
		})
	}
}
