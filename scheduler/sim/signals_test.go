package sim

import (
	"testing"

	"tandem/internal/routing/routingtest"
	"tandem/scheduler"
)

func TestTheSimulatorFillsEveryRoutingSignal(t *testing.T) {
	var signals routingtest.Signals
	for _, scenario := range []Scenario{{Queue: 64, Outages: "1:freeze:5s-7s", Disk: "10GB"}, {Policies: []string{"dynamo"}}, {Upstreams: true, Steps: "fcfs"}} {
		scenario.Slots = 2
		load, err := ParseLoad("chat,requests=200,rate=8")
		if err != nil {
			t.Fatal(err)
		}
		o, err := scenario.Over(Default()).Options(load.Make(), load.Block)
		if err != nil {
			t.Fatal(err)
		}
		s, err := newSim(o)
		if err != nil {
			t.Fatal(err)
		}
		policy := s.policy
		s.policy = func(state scheduler.State, r scheduler.Request) (scheduler.Decision, error) {
			signals.Record(state, r)
			return policy(state, r)
		}
		if _, err := s.run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	signals.Check(t, routingtest.Sim)
}
