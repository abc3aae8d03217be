package sim

import "testing"

func TestAFullPoolHasNoFreeSlot(t *testing.T) {
	load, err := ParseLoad("chat,requests=1")
	if err != nil {
		t.Fatal(err)
	}
	o, err := Scenario{Slots: 4}.Over(Default()).Options(load.Make(), load.Block)
	if err != nil {
		t.Fatal(err)
	}
	o.Nodes[0].KVTokens = 8192
	s, err := newSim(o)
	if err != nil {
		t.Fatal(err)
	}
	n := s.nodes[0]
	for _, wantSlots := range []int{4, 1} { // the second prompt waits for rows
		next := &task{node: n, job: &job{input: 6144}, prompt: 6144}
		if n.reserve(next) {
			n.running = append(n.running, next)
		} else {
			n.queue = append(n.queue, next)
		}
		s.known.send(n)
		s.known.seen(n)
		if m := s.known.shared.Nodes[0].Models[0]; m.Slots != wantSlots || m.KVFree != 2048 {
			t.Errorf("%d slots and %d free tokens, want %d and 2048", m.Slots, m.KVFree, wantSlots)
		}
	}
}
