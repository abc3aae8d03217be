package node_test

import (
	"slices"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
)

// Three nodes stop in turn. The first returns with its settings, the second restores
// quorum, and the third is removed by name although gossip no longer knows it.
func TestTwoOfThreeReturn(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(3, tinySpec(h, says("x"), ""))
		if status, _, data := nodes[0].Post("/admin/cluster/settings", `{"name":"slo_ttft_ms","value":"777"}`); status != 200 {
			t.Fatalf("%d %s", status, data)
		}
		hasSetting := func(n *household.Machine) bool {
			_, data := n.Get("/admin/cluster/settings")
			return strings.Contains(data, `"value":"777"`)
		}
		nodes[0].Until("the setting arrived", func(node.Status) bool { return hasSetting(nodes[0]) })
		for _, n := range nodes {
			n.Shutdown()
		}
		first := nodes[0]
		startAgain(first)
		if !hasSetting(first) {
			t.Error("the setting does not apply without quorum")
		}
		startAgain(nodes[1])
		first.Until("quorum", func(s node.Status) bool { return s.Cluster.Quorum && len(s.Cluster.Voters) == 3 })
		if status, _, data := first.Post("/admin/cluster/remove", `{"node":"n3"}`); status != 200 || strings.Contains(data, "warning") {
			t.Fatalf("%d %s", status, data)
		}
		first.Until("one voter", func(s node.Status) bool { return len(s.Cluster.Voters) == 1 })
	})
}

func TestStatusShowsASplitCluster(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		start := func(flags string) *household.Machine {
			spec := tinySpec(h, says("x"), flags)
			spec.Alone = true
			return h.Start(spec)
		}
		var both string
		for range 2 {
			first := start("")
			join := " --join " + first.GossipAddr()
			start(join)
			first.Until("the pair has formed", func(s node.Status) bool { return s.Cluster.Quorum && len(s.Cluster.Members) == 2 })
			both += join
		}
		bridge := start(both)
		bridge.Until("the split is shown", func(s node.Status) bool {
			return slices.ContainsFunc(s.Cluster.Problems, func(p string) bool {
				return strings.HasPrefix(p, "split cluster") && strings.Count(p, "(leader ") == 2
			})
		})
	})
}
