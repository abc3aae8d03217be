package cluster

import (
	"net/netip"
	"slices"
	"testing"

	"tandem/cluster/member"
)

// A node that has failed can be removed; it counts as one that left until it is there
// again: started anew, or woken from sleep. Those that are there cannot.
func TestRemove(t *testing.T) {
	virtual(t, func(t *testing.T) {
		n1 := run(t, 1)
		n2 := run(t, 2, joining(n1))
		n3 := run(t, 3, joining(n1))
		all(t, 3, n1, n2, n3)
		for what, id := range map[string]member.ID{"itself": testID(1), "a node that is there": testID(2)} {
			if err := n1.Remove(id); err == nil {
				t.Errorf("n1 removes %s", what)
			}
		}
		if err := n1.Remove(testID(9)); err != nil {
			t.Errorf("a node that nobody knows: %v", err)
		}
		if away := n1.Away(); len(away) > 0 {
			t.Errorf("all are there, and %q are away", away)
		}
		n3.kill()
		until(t, "n1 sees the failure", func() bool { return n1.state(testID(3)) == member.Failed })
		if away := n1.Away(); !slices.Equal(away, []string{"n3"}) {
			t.Errorf("%q are away", away)
		}
		if err := n1.Remove(testID(3)); err != nil {
			t.Fatal(err)
		}
		if state := n1.state(testID(3)); state != member.Left {
			t.Fatalf("a removed node is %s", state)
		}
		if away := n1.Away(); len(away) > 0 {
			t.Errorf("%q are away after n3 was removed", away)
		}
		if err := n1.Remove(testID(3)); err != nil {
			t.Errorf("once more: %v", err)
		}
		n3 = run(t, 3, joining(n1))
		all(t, 3, n1, n2, n3)
	})
}

// TestRemovedWakes: a machine that slept when it was removed is a member again.
func TestRemovedWakes(t *testing.T) {
	var c cuts
	n1 := run(t, 1, c.of(1))
	n2 := run(t, 2, c.of(2), joining(n1))
	all(t, 2, n1, n2)
	c.set(func(string, netip.Addr, netip.Addr) bool { return true })
	until(t, "n1 sees the failure", func() bool { return n1.state(testID(2)) == member.Failed })
	if err := n1.Remove(testID(2)); err != nil {
		t.Fatal(err)
	}
	c.set(nil)
	all(t, 2, n1, n2)
}

// TestSetUpAnew: a machine whose data folder was deleted is not waited for under its
// former id.
func TestSetUpAnew(t *testing.T) {
	m, _ := remember("")
	m.note(testID(1), "n1", addrPort("192.0.2.1:9495"))
	m.note(testID(2), "n2", addrPort("192.0.2.2:9495"))
	m.note(testID(3), "n1", addrPort("192.0.2.1:9495"))
	if names := m.names(); len(names) != 2 || names[testID(3)] != "n1" || names[testID(2)] != "n2" {
		t.Errorf("%v", names)
	}
}
