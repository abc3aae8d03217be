package household_test

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

var hello = nodetest.Conversation{}.Add("user", "Hello.")

func stateOf(s node.Status, name string) string {
	for _, m := range s.Cluster.Members {
		if m.Name == name {
			return m.State
		}
	}
	return ""
}

// Each fault makes a node absent for its peers, and its end brings the node back.
func TestFaultsAreSeenAndHeal(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates minutes of a cluster")
	}
	type machine = *household.Machine
	faults := map[string]struct{ begin, end func(machine) }{
		"kill":      {machine.Kill, machine.Start},
		"power cut": {machine.CutPower, machine.Start},
		"shutdown":  {machine.Shutdown, machine.Start},
		"suspend":   {machine.Suspend, machine.Resume},
		"freeze":    {func(m machine) { m.SetFrozen(true) }, func(m machine) { m.SetFrozen(false) }},
		"cable":     {func(m machine) { m.SetUnplugged(true) }, func(m machine) { m.SetUnplugged(false) }},
	}
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(3, household.Spec{Flags: "--model " + h.Tiny})
		body := hello.Body(nodetest.Model, `,"max_tokens":20`)
		want, id := nodes[0].Chat("", body).Content, nodes[2].ID()
		for name, fault := range faults {
			fault.begin(nodes[2])
			time.Sleep(30 * time.Second)
			synctest.Wait()
			if state := stateOf(nodes[0].Status(t.Context()).(node.Status), "n3"); state == "ready" {
				t.Errorf("30 s after a %s, the node is still shown as ready", name)
			}
			fault.end(nodes[2])
			h.Settle()
			if got := nodes[2].Chat("", body).Content; got != want || nodes[2].ID() != id {
				t.Errorf("after a %s, node %s says %q; want node %s and %q", name, nodes[2].ID(), got, id, want)
			}
		}
	})
}

func TestASleeperIsWokenForAModelThatItPulled(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		h.Publish("coder", gguftest.Qwen3().Bytes())
		hub := h.Start(household.Spec{Name: "hub"})
		desk := h.Start(household.Spec{Name: "desk", Flags: "--model coder --sleep-after 10m", GPU: 8 << 30})
		time.Sleep(15 * time.Minute)
		if !desk.Asleep() {
			t.Fatal("the desktop is awake")
		}
		hub.Chat("", hello.Body("coder", `,"max_tokens":20`))
		loads := desk.Loads()
		if gpus := loads[len(loads)-1].Options.GPUs; len(desk.Wakes()) != 1 || len(gpus) != 1 {
			t.Errorf("the desktop was woken %d times and loaded the model on %v; want once, on its GPU", len(desk.Wakes()), gpus)
		}
	})
}
