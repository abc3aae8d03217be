package scheduler_test

import (
	"testing"

	"tandem/cluster/member"
	"tandem/scheduler"
)

func TestPrefillFitsItsSource(t *testing.T) {
	const blockBytes = 64 << 17
	node := func(id member.ID, rate float64, capacity int64) scheduler.Node {
		return scheduler.Node{ID: id, State: member.Alive, PrefixBytes: capacity,
			Models: []scheduler.Model{{Name: "m", Ready: true, Slots: 1, PrefillRate: scheduler.Figure{Value: rate}}}}
	}
	for _, rule := range []scheduler.Disagg{scheduler.DisaggAuto, scheduler.DisaggAlways} {
		for capacity, want := range map[int64]int{0: 512, 1000 * blockBytes: 512, 200*blockBytes + 1: 200, blockBytes - 1: 0, -1: 0} {
			s := scheduler.State{Entry: "a", Transfers: true, Disagg: rule, Nodes: []scheduler.Node{node("a", 20, 0), node("b", 4000, capacity)}}
			d, err := scheduler.Source(s, scheduler.Request{Model: "m", Tokens: 32769, BlockTokens: 64, BytesPerToken: 1 << 17}, "a")
			ordered := 0
			for _, f := range d.Fetch {
				ordered += f.Blocks
			}
			if err != nil || ordered != want || d.Compute != 32769-64*want {
				t.Errorf("%s, capacity %d: %d blocks ordered and %d tokens left, %v; want %d blocks", rule, capacity, ordered, d.Compute, err, want)
			}
		}
	}
}
