package node_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/cluster/identity"
	"tandem/internal/household"
	"tandem/node"
)

func setAlias(t *testing.T, m *household.Machine, name string) {
	t.Helper()
	m.Until("it has quorum", func(s node.Status) bool { return s.Cluster.Quorum })
	mustPost(t, m, "/admin/models/alias", `{"name":"`+name+`","models":["tiny"]}`)
}

// untilAliases waits until each machine has quorum and exactly the wanted aliases.
func untilAliases(machines []*household.Machine, want ...string) {
	for _, m := range machines {
		untilWithin(m, time.Minute, "its aliases are "+strings.Join(want, ", "), func(s node.Status) bool {
			_, list := m.Get("/admin/models/alias")
			missing := slices.ContainsFunc(want, func(name string) bool { return !strings.Contains(list, `"name":"`+name+`"`) })
			return s.Cluster.Quorum && !missing && strings.Count(list, `"models"`) == len(want)
		})
	}
}

func untilLeads(m *household.Machine) {
	untilWithin(m, time.Minute, "it has the only vote", func(s node.Status) bool {
		return s.Cluster.Quorum && len(s.Cluster.Voters) == 1 && s.Cluster.Leader == m.ID()
	})
}

func TestARestoredServerKeepsTheChangesOfBothSides(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		pair := h.StartCluster(2, tinySpec(h, says("x"), ""))
		server, laptop := pair[0], pair[1]
		setAlias(t, server, "deleted")
		snapshot := server.Snapshot()
		mustPost(t, server, "/admin/models/unalias", `{"name":"deleted"}`)
		setAlias(t, server, "before")
		laptop.CutPower()
		server.CutPower()
		server.Restore(snapshot)
		startAgain(server)
		setAlias(t, server, "after")
		page := watch(t, server)
		startAgain(laptop)
		page.until("the rollback is an event", func(e told) bool {
			var d node.StateRolledBack
			return e.Kind == "state_rolled_back" && json.Unmarshal(e.Data, &d) == nil && d.Peer == laptop.ID()
		})
		untilAliases(pair, "before", "after")
		untilLeads(server)
		laptop.Until("the status says so", func(s node.Status) bool {
			return len(s.Cluster.Problems) == 1 && strings.HasPrefix(s.Cluster.Problems[0], "n1 (") && strings.Contains(s.Cluster.Problems[0], "restore")
		})
	})
}

func TestAReinstalledServerGetsItsLastChangeBack(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		pair := h.StartCluster(2, tinySpec(h, says("x"), ""))
		server, laptop := pair[0], pair[1]
		laptop.CutPower()
		time.Sleep(time.Minute)
		startAgain(laptop)
		server.Until("it sees the laptop", func(s node.Status) bool {
			return !slices.ContainsFunc(s.Cluster.Members, func(m node.Member) bool { return m.State == "failed" })
		})
		setAlias(t, server, "last")
		server.CutPower()
		server.Erase()
		startAgain(server)
		untilAliases(pair, "last")
		untilLeads(server)
	})
}

func TestTheVoteReturnsFromANodeThatNoLongerNeedsJoin(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		pair := h.StartCluster(2, tinySpec(h, says("x"), ""))
		server, second := pair[0], pair[1]
		second.Shutdown()
		second.Spec.Alone = true
		startAgain(second)
		second.Until("it has rejoined", func(s node.Status) bool { return s.Cluster.Quorum && len(s.Cluster.Members) == 2 })
		server.Shutdown()
		untilLeads(second)
		startAgain(server)
		untilLeads(server)
	})
}

func TestTheCloneOfALoneNodeWorksAloneAndWithItsOriginal(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, says("x"), "")
		original := h.Start(spec)
		setAlias(t, original, "shared")
		setAlias(t, original, "deleted")
		spec.Alone = true
		clone := h.Add(spec)
		clone.CloneFrom(original.Snapshot())
		startAgain(clone)
		setAlias(t, clone, "cloned")
		untilAliases([]*household.Machine{clone}, "shared", "deleted", "cloned")

		mustPost(t, original, "/admin/models/unalias", `{"name":"deleted"}`)
		clone.Shutdown()
		clone.Spec.Alone = false
		startAgain(clone)
		untilAliases(h.Machines(), "shared", "cloned")
		untilLeads(original)
	})
}

// At its first start, release 0.4.0 stored the key id of an empty secret as that of the node's own.
func TestALoneNodeOfRelease040KeepsItsStateWhenItJoinsWithItsSecret(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, says("x"), "")
		h.Start(spec)
		spec.Alone = true
		lone := h.Start(spec)
		setAlias(t, lone, "kept")
		lone.Shutdown()
		none, _ := identity.KeyOf("")
		if err := os.WriteFile(filepath.Join(lone.DataDir(), "access.json"), []byte(`{"v":1,"secret_id":"`+none.String()+`"}`), 0o600); err != nil {
			t.Fatal(err)
		}
		startAgain(lone)
		lone.Shutdown()
		lone.Spec.Alone = false
		startAgain(lone)
		untilAliases(h.Machines(), "kept")
	})
}
