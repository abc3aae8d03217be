package node_test

import (
	"encoding/json"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/netpath"
	"tandem/internal/sockets/memnet"
	"tandem/node"
)

var (
	goodCable = memnet.Link{BitsPerSecond: 10e9, Latency: 50 * time.Microsecond}
	// A deaf cable keeps its carrier, but nothing arrives in time.
	deafCable = memnet.Link{BitsPerSecond: 10e9, Latency: 2 * time.Second}
)

// cablePath is what a machine says of its one cable; the zero value while it has no carrier.
func cablePath(t *testing.T, m *household.Machine, query string) netpath.Status {
	t.Helper()
	var s node.Status
	if _, body := m.Get("/admin/status" + query); json.Unmarshal([]byte(body), &s) != nil || len(s.Cluster.Links) != 1 {
		t.Fatal(body)
	}
	if paths := s.Cluster.Links[0].Paths; len(paths) == 2 {
		return paths[1]
	}
	return netpath.Status{}
}

func TestAProbeFindsARepairedCableAtBothEnds(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, household.Spec{Flags: "--self-bench off --model " + h.Tiny})
		cable := h.AddCable(nodes[0], nodes[1], deafCable)
		elapse(11 * time.Minute)
		cable.SetLink(goodCable)
		elapse(10 * time.Second)
		if p := cablePath(t, nodes[0], ""); p.Problem == "" {
			t.Fatalf("the test needs a node that has not noticed the repair: %+v", p)
		}
		if p := cablePath(t, nodes[0], "?probe"); !p.Used || p.Problem != "" {
			t.Errorf("after the probe: %+v", p)
		}
		elapse(5 * time.Second)
		if p := cablePath(t, nodes[1], ""); !p.Used {
			t.Errorf("at the other end: %+v", p)
		}
		cable.SetLink(deafCable)
		if p := cablePath(t, nodes[0], "?probe"); p.Used || p.Problem == "" {
			t.Errorf("after a new fault: %+v", p)
		}
	})
}

func TestAFlappingCableIsTriedEverMoreRarely(t *testing.T) {
	for name, broken := range map[string]memnet.Link{"it drops packets": deafCable, "it loses its carrier": {Unplugged: true}} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				nodes := h.StartCluster(2, household.Spec{Flags: "--self-bench off --model " + h.Tiny})
				desk := nodes[0]
				cable := h.AddCable(desk, nodes[1], goodCable)
				elapse(time.Minute)
				// flap breaks the cable for two seconds in five while the cluster has work, and counts how often it was in use.
				flap := func(d time.Duration) (stalls int) {
					for range d / (5 * time.Second) {
						mustComplete(t, desk, promptOf("tiny", 0, 10, 1))
						if cablePath(t, desk, "").Used {
							stalls++
						}
						cable.SetLink(broken)
						elapse(2 * time.Second)
						cable.SetLink(goodCable)
						elapse(3 * time.Second)
					}
					return stalls
				}
				if early, late := flap(3*time.Minute), flap(5*time.Minute); early < 3 || early > 9 || late > 2 {
					t.Errorf("it was in use at %d of the first 36 faults, and at %d of the next 60", early, late)
				}
				elapse(20 * time.Second)
				if p := cablePath(t, desk, "?probe"); !p.Used || p.Drops < 5 {
					t.Errorf("the owner's probe finds %+v", p)
				}

				elapse(2 * time.Minute)
				flap(5 * time.Second)
				elapse(15 * time.Second)
				if p := cablePath(t, desk, ""); !p.Used || p.Drops != 1 {
					t.Errorf("a single fault after two good minutes: %+v", p)
				}
			})
		})
	}
}
