package node_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/clusterbench"
	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
)

func withoutModelFlag(c *node.Config) { c.Models = nil }

// defaultOf is the model that answers a request which names none.
func defaultOf(t *testing.T, m *household.Machine) string {
	t.Helper()
	return kvPost[struct{ Model string }](t, m, "/v1/chat/completions", `{"messages":[{"role":"user","content":"Hello."}],"max_tokens":1}`, 200).Model
}

func importAs(t *testing.T, m *household.Machine, name string, version uint64) {
	t.Helper()
	time.Sleep(time.Second)
	if err := m.Import(name, coderFile(t, version)); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Minute)
}

func TestAnImportReplacesTheStarterAndAJoinerCopiesTheChosenDefault(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		desk := h.Start(household.Spec{Name: "desk", Configure: withoutModelFlag})
		importAs(t, desk, "first", 1)
		importAs(t, desk, "daily", 2)
		if got := defaultOf(t, desk); got != "first" {
			t.Errorf("%s answers after the imports", got)
		}
		mustPost(t, desk, "/admin/cluster/settings", `{"name":"default_model","value":"daily"}`)
		attic := h.Start(household.Spec{Name: "attic", Configure: withoutModelFlag})
		attic.Until("it has loaded only the cluster's default", func(s node.Status) bool { return len(s.Models) == 1 && s.Models[0].Name == "daily" })
	})
}

func TestHistoryNamesANodeThatLeftBeforeARestart(t *testing.T) {
	for _, handedOver := range []bool{false, true} {
		household.Run(t, func(t *testing.T, h *household.House) {
			nodes := h.StartCluster(2, tinySpec(h, enginetest.Options{}, historyKeys))
			newHistoryClient(t, false).ask(nodes[1], historyOwner, "jam ")
			if handedOver {
				nodes[1].Shutdown()
			} else {
				nodes[1].CutPower()
			}
			nodes[0].Restart()
			r := usageOf(t, nodes[0], "hour")
			if named := strings.Contains(strings.Join(r.Notes, " "), "n2"); named == handedOver || (r.Total.Requests == 1) != handedOver {
				t.Errorf("handed over: %v; %d requests, and the notes %q", handedOver, r.Total.Requests, r.Notes)
			}
		})
	}
}

func TestARemovedMachineIsListedOnlyAfterItsReinstallation(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, household.Spec{})
		nodes[1].CutPower()
		time.Sleep(time.Minute)
		mustPost(t, nodes[0], "/admin/cluster/remove", `{"node":"n2"}`)
		nodes[0].Until("it is forgotten", func(s node.Status) bool { return len(s.Cluster.Members) == 1 })
		nodes[1].Erase()
		nodes[1].Start()
		h.Settle()
		nodes[0].Until("it is listed once", func(s node.Status) bool { return len(s.Cluster.Members) == 2 })
		if _, report := nodes[0].Get("/admin/usage"); strings.Contains(report, "does not respond") {
			t.Error(report)
		}
	})
}

func TestClusterBenchOfANameThatSharesAnEngine(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		a := startBenchMachine(h, "a", time.Millisecond, "")
		if status, data := a.PostAs(benchKey, "/api/create", `{"model":"butler","from":"tiny","system":"Be polite.","stream":false}`); status != 200 {
			t.Fatal(data)
		}
		time.Sleep(5 * time.Second) // until its report lists the name
		r := runBench(t.Context(), t, benchClient(a), clusterbench.Options{Model: "butler", Lengths: []int{257}})
		if len(r.TTFT) == 0 || slices.Contains([]string{"", "tiny"}, r.Model) {
			t.Errorf("%d times for %q", len(r.TTFT), r.Model)
		}
	})
}
