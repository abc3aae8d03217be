package scheduler_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/scheduler"
)

func TestRoutedCountsDistinctBlocks(t *testing.T) {
	const size = 16
	type request struct {
		scheduler.Reservation
		scheduler.Prompt
	}
	random, ledger := rand.New(rand.NewPCG(1, 2)), scheduler.NewLedger()
	var open []*request
	prompts := [][]block.ID{nil}
	for step := range uint64(2000) {
		before := prompts[random.IntN(len(prompts))]
		blocks := chainOf(slices.Clone(before[:random.IntN(len(before)+1)]), step+1, random.IntN(6))
		prompts = append(prompts, blocks)

		want, held := scheduler.Routed{Requests: len(open)}, map[block.ID]bool{}
		for _, r := range open {
			want.Prefill += r.Uncached
			for _, b := range r.Blocks {
				held[b] = true
			}
		}
		want.Context = size * len(held)
		for _, b := range blocks {
			if held[b] {
				want.Shared += size
			}
		}
		if got := ledger.Routed(nodeID(0), "m", blocks); got != want {
			t.Fatalf("step %d: %+v, want %+v", step, got, want)
		}

		switch i := random.IntN(20); {
		case i >= len(open):
			r := &request{scheduler.Reservation{Node: nodeID(0), Model: "m", At: start, Ticket: step + 1},
				scheduler.Prompt{Blocks: blocks, BlockTokens: size, Uncached: random.IntN(100)}}
			ledger.Route(r.Reservation, r.Prompt)
			open = append(open, r)
		case step%2 == 0:
			ledger.Prefilled(open[i].Reservation)
			open[i].Uncached = 0
		default:
			ledger.Release(open[i].Reservation, start)
			open = slices.Delete(open, i, i+1)
		}
	}
}

func TestDynamoCost(t *testing.T) {
	policy, _ := scheduler.PolicyByName("dynamo")
	for name, c := range map[string]struct {
		model   scheduler.Model
		holding scheduler.Holding
		want    float64
	}{
		"idle: prefill and full blocks": {want: 10.5 + 10},
		"credit by tier":                {holding: scheduler.Holding{Run: 10, Resident: 2, FromRAM: 4, FromDisk: 4}, want: 10.5 - 2 - 3 - 1 + 10},
		"no credit for a prediction":    {holding: scheduler.Holding{Run: 10, Predicted: 10}, want: 10.5 + 10},
		"own requests count whole, whatever the report says": {
			model: scheduler.Model{Running: 2, Waiting: 100, Active: 9000, Routed: scheduler.Routed{Requests: 2, Prefill: 700, Context: 2000, Shared: 400}},
			want:  7 + 10.5 + 20 - 4 + 10},
		"those of other entry nodes count by the report": {
			model: scheduler.Model{Running: 2, Waiting: 200, Active: 1000, Routed: scheduler.Routed{Requests: 1}},
			want:  1 + 10.5 + 6 + 10},
	} {
		c.model.Name, c.model.Ready, c.holding.Node = "m", true, nodeID(0)
		s := scheduler.State{Nodes: []scheduler.Node{{ID: nodeID(0), State: member.Alive, Models: []scheduler.Model{c.model}}}}
		d, err := policy(s, scheduler.Request{Model: "m", Tokens: 1050, BlockTokens: 100, Holdings: []scheduler.Holding{c.holding}})
		if err != nil {
			t.Fatal(err)
		}
		if got := d.Scores[0].Cost; got != c.want {
			t.Errorf("%s: cost %v, want %v", name, got, c.want)
		}
	}
}
