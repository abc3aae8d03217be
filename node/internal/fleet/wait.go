package fleet

import (
	"fmt"
	"math"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// Wait is what a new request for a model is expected to wait for before its prefill begins, on the
// node where that is shortest: a wake, a load, and other requests.
type Wait struct {
	Time   time.Duration
	Node   string   // its name
	Asleep bool     // the node, or a stage of its pipeline, has to be woken
	Cold   bool     // the model has to be loaded, and that has not begun
	Evicts []string // the models that the load would displace
	// Failing says that the node has just refused a request or failed, and so have all others.
	Failing bool
}

// Wait estimates the Wait among upstream servers and, unless m is nil, the nodes that have m. It
// reserves nothing and wakes nobody. Its errors are those of a scheduler.Policy.
func (rt *Router) Wait(name string, m *reports.Target, servers []scheduler.Node) (Wait, error) {
	s := rt.waitState(m)
	s.Nodes = append(s.Nodes, servers...)
	d, err := scheduler.Place(s, scheduler.Request{Model: name, Tokens: 1, Expected: 1, BlockTokens: 1})
	if err != nil {
		return Wait{}, err
	}
	best := scheduler.Score{QueueMs: math.Inf(1)}
	for _, score := range d.Scores {
		if score.Why == "" && score.QueueMs < best.QueueMs {
			best = score
		}
	}
	i := slices.IndexFunc(s.Nodes, func(n scheduler.Node) bool { return n.ID == best.Node })
	if i < 0 {
		return Wait{}, fmt.Errorf("the scheduler has no estimate for model %s", name)
	}
	node := s.Nodes[i]
	model := node.Models[slices.IndexFunc(node.Models, func(m scheduler.Model) bool { return m.Name == name })]
	marked := node.Mark.Kind != scheduler.Full && node.Mark.Age < node.Mark.Term && node.GoodAge >= node.Mark.Age
	w := Wait{Node: node.Name, Asleep: node.WakeMs > 0, Cold: model.LoadMs > 0 && !model.Loading, Failing: marked || model.Faults.Paused()}
	for _, resident := range model.Evicts {
		w.Evicts = append(w.Evicts, resident.Name)
	}
	wakeMs := node.WakeMs
	if m != nil && !node.Upstream {
		for _, id := range rt.fleet.SleepingStages(*m) {
			stage := scheduler.Node{ID: id}
			rt.fleet.Sleepers.Describe(&stage)
			wakeMs, w.Asleep = max(wakeMs, stage.WakeMs), true
		}
	}
	w.Time = time.Duration((best.QueueMs - node.WakeMs + wakeMs) * float64(time.Millisecond))
	return w, nil
}

func (rt *Router) waitState(m *reports.Target) scheduler.State {
	if m == nil {
		return scheduler.State{Entry: member.ID(rt.env.ID)}
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	s := rt.stateLocked(*m, time.Now())
	s.Transfers = false
	return s
}
