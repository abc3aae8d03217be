package scheduler_test

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

const (
	homeStep  = 15 * time.Second
	homeSlots = 4
)

// home is a cluster that serves requests and carries out plans. A model's name is its digest, and
// its memory is its file's size.
type home struct {
	t     *testing.T
	nodes []*homeNode
	sizes map[string]int64
	pins  []scheduler.Pin
	off   bool // the planner places only pins
	plan  scheduler.ClusterPlan
	now   time.Duration
	step  time.Duration                 // 0: homeStep
	amend func(*scheduler.ClusterInput) // may be nil

	loads  int      // all
	orders []string // that were carried out: "copy m to a"
}

type homeNode struct {
	name           string
	memory, budget int64
	away           bool
	files          map[string]bool // true: the planner's copy
	loaded         []string
	copying        map[string]time.Duration
	demand         map[string]float64
	requests       map[string]int
	loads          map[string]int
}

func (h *home) add(name string, memory int64, files ...string) *homeNode {
	n := &homeNode{name: name, memory: memory, budget: 100 * gib, files: map[string]bool{}, copying: map[string]time.Duration{},
		demand: map[string]float64{}, requests: map[string]int{}, loads: map[string]int{}}
	for _, f := range files {
		n.files[f] = false
	}
	h.nodes = append(h.nodes, n)
	return n
}

func (h *home) memory(n *homeNode) scheduler.Memory {
	m := scheduler.Memory{HostBytes: n.memory}
	for _, name := range n.loaded {
		p := h.plan.On(member.ID(n.name), name)
		m.Residents = append(m.Residents, scheduler.Occupant{Name: name, Digest: name, Kind: scheduler.OccupantModel, HostBytes: h.sizes[name],
			Demand: n.demand[name], Busy: n.requests[name] > 1, Pinned: p != nil && p.Kind == scheduler.PlacedPin})
	}
	slices.SortStableFunc(m.Residents, func(a, b scheduler.Occupant) int {
		if a.Pinned != b.Pinned {
			return map[bool]int{true: 1, false: -1}[a.Pinned]
		}
		return cmp.Compare(a.Demand, b.Demand)
	})
	return m
}

func (h *home) load(n *homeNode, model string) (evicted int) {
	for _, v := range h.memory(n).Displaced(h.sizes[model], 0) {
		n.loaded, evicted = slices.DeleteFunc(n.loaded, func(m string) bool { return m == v.Name }), evicted+1
	}
	n.loaded = append(n.loaded, model)
	n.loads[model]++
	h.loads++
	return evicted
}

// ask routes a request to the least busy replica, or else loads the model where that evicts least.
func (h *home) ask(model string) {
	var best *homeNode
	least := math.Inf(1)
	for _, n := range h.nodes {
		if _, has := n.files[model]; !has || n.away || h.sizes[model] > n.memory {
			continue
		}
		cost := float64(n.requests[model])
		if m := h.memory(n); !slices.Contains(n.loaded, model) {
			cost = 1000 + scheduler.Residency{m}.Evicting(m.Displaced(h.sizes[model], 0)).Ms
		}
		if cost < least {
			best, least = n, cost
		}
	}
	if best == nil {
		return
	}
	if least >= 1000 {
		h.load(best, model)
	}
	best.requests[model]++
	best.demand[model] += 1.0 / scheduler.DemandSeconds
}

func (h *home) copied(n *homeNode) (bytes int64) {
	for name, isCopy := range n.files {
		if isCopy {
			bytes += h.sizes[name]
		}
	}
	return bytes
}

func (h *home) elapsed() time.Duration { return cmp.Or(h.step, homeStep) }

func (h *home) input() scheduler.ClusterInput {
	in := scheduler.ClusterInput{Pins: h.pins, PinsOnly: h.off, Previous: h.plan, Elapsed: h.elapsed()}
	for _, n := range h.nodes {
		node := scheduler.ClusterNode{ID: member.ID(n.name), Name: n.name, Memory: h.memory(n), Disk: 1000 * gib, Budget: n.budget - h.copied(n)}
		for _, name := range slices.Sorted(maps.Keys(n.files)) {
			f := scheduler.ClusterFile{Name: name, Digest: name, Size: h.sizes[name], Copy: n.files[name], Demand: n.demand[name], Loads: n.loads[name]}
			if f.Size <= n.memory {
				f.HostBytes = f.Size
			}
			if slices.Contains(n.loaded, name) {
				f.Slots, f.Requests = homeSlots, n.requests[name]
			}
			node.Files = append(node.Files, f)
		}
		if !n.away {
			in.Nodes = append(in.Nodes, node)
		}
	}
	if h.amend != nil {
		h.amend(&in)
	}
	return in
}

// run keeps some requests open for a while: a model's name stands for one. It checks every order.
func (h *home) run(d time.Duration, open ...string) {
	h.t.Helper()
	for end := h.now + d; h.now < end; h.now += h.elapsed() {
		for _, n := range h.nodes {
			clear(n.requests)
			for name := range n.demand {
				n.demand[name] *= math.Exp(-h.elapsed().Seconds() / scheduler.DemandSeconds)
			}
		}
		for _, model := range open {
			h.ask(model)
		}
		h.plan = scheduler.PlanCluster(h.input())
		for _, n := range h.nodes {
			h.follow(n)
		}
	}
}

func (h *home) follow(n *homeNode) {
	h.t.Helper()
	did := func(format, model string) { h.orders = append(h.orders, fmt.Sprintf(format, model, n.name)) }
	for _, f := range h.plan.Delete {
		if f.Node != member.ID(n.name) {
			continue
		}
		if !n.files[f.Digest] || slices.Contains(n.loaded, f.Digest) {
			h.t.Fatalf("%v: %s is deleted on %s, but it is the owner's or loaded", h.now, f.Digest, n.name)
		}
		delete(n.files, f.Digest)
		did("delete %s on %s", f.Digest)
	}
	for _, p := range h.plan.Placements {
		switch pin := p.Kind == scheduler.PlacedPin; {
		case p.Node != member.ID(n.name):
		case p.Copy:
			if n.copying[p.Digest] += h.elapsed(); n.copying[p.Digest] < time.Duration(h.sizes[p.Digest]/gib)*9*time.Second {
				continue
			}
			n.files[p.Digest], n.copying[p.Digest] = true, 0
			if did("copy %s to %s", p.Digest); len(h.pins) == 0 && h.copied(n) > n.budget {
				h.t.Fatalf("%v: the copies on %s exceed its budget", h.now, n.name)
			}
		case p.Load:
			if did("load %s on %s", p.Digest); h.load(n, p.Digest) > 0 && !pin {
				h.t.Fatalf("%v: %+v evicts", h.now, p)
			}
		case p.Kind == scheduler.PlacedRetiring:
			n.loaded = slices.DeleteFunc(n.loaded, func(m string) bool { return m == p.Digest })
			did("unload %s on %s", p.Digest)
		}
	}
}

// expect compares the orders since its last call.
func (h *home) expect(orders ...string) {
	h.t.Helper()
	if !slices.Equal(h.orders, orders) {
		h.t.Fatalf("at %v the orders were %q, want %q; plan %+v", h.now, h.orders, orders, h.plan)
	}
	h.orders = nil
}

func clients(n int, model string) []string { return slices.Repeat([]string{model}, n) }
