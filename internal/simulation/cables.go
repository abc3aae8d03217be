package simulation

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
)

// Cable connects two machines directly, which gives each a second address.
type Cable struct {
	Between  [2]string `json:"between"`
	Gigabits float64   `json:"gigabits"`
}

// These act on all direct cables of a machine. The LAN is still there, so they excuse no failure.
const (
	PullCable Action = "pull-cable"
	PlugCable Action = "plug-cable"
)

// FastestNetwork is checked where a cable and the LAN differ by more than a factor of two.
const FastestNetwork Invariant = "two machines use the faster network between them"

const cablesChecked = "ends of cables checked"

type cable struct {
	*household.Cable
	plan   Cable
	pulled bool
}

func (c Cable) link(pulled bool) memnet.Link {
	return memnet.Link{BitsPerSecond: c.Gigabits * 1e9, Latency: household.Gigabit.Latency / 2, Unplugged: pulled}
}

// addCables connects some neighbours, and pulls their cables during requests and commands. It has its
// own random numbers, so that the rest of a seed's schedule does not depend on it.
func (g *generator) addCables(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 402))
	for i, m := range g.Machines[1:] {
		if !g.oneIn(3) {
			g.Cables = append(g.Cables, Cable{[2]string{g.Machines[i].Name, m.Name}, pick(g, []float64{0.1, 10, 10, 25})})
		}
	}
	for _, e := range g.events {
		if len(g.Cables) == 0 || !g.oneIn(4) {
			continue
		}
		machine := pick(g, g.Cables).Between[0]
		g.now = e.at + g.between(0, 3*time.Second)
		g.at(0, Step{Do: PullCable, Node: machine})
		g.at(g.between(0, pick(g, []time.Duration{2 * time.Second, time.Minute})), Step{Do: PlugCable, Node: machine})
	}
}

func (w *world) layCables(plans []Cable) {
	for _, c := range plans {
		laid := w.house.AddCable(w.host(c.Between[0]).Machine, w.host(c.Between[1]).Machine, c.link(false))
		w.cables = append(w.cables, &cable{Cable: laid, plan: c})
	}
}

func (w *world) changeCables(n *host, do Action) {
	pulled := do == PullCable
	for _, c := range w.cables {
		if c.pulled != pulled && slices.Contains(c.plan.Between[:], n.plan.Name) {
			c.pulled = pulled
			c.SetLink(c.plan.link(pulled))
			w.locked(func() { w.result.Counts[string(do)]++ })
		}
	}
}

func (w *world) checkCables() {
	for _, c := range w.cables {
		a, b := w.host(c.plan.Between[0]), w.host(c.plan.Between[1])
		if gain := c.plan.Gigabits / min(a.plan.Gigabits, b.plan.Gigabits); gain > 2 || gain < 0.5 {
			w.checkNetwork(a, b, c, gain > 1)
			w.checkNetwork(b, a, c, gain > 1)
		}
	}
}

func (w *world) checkNetwork(n, peer *host, c *cable, wantCable bool) {
	const discovery = 20 * time.Second // after a machine has woken
	for _, l := range n.status().Cluster.Links {
		if l.ID != peer.ID() || l.Transport == "" || time.Since(l.Since) < discovery {
			continue
		}
		w.locked(func() { w.result.Counts[cablesChecked]++ })
		if strings.HasPrefix(l.Network, c.Subnet) != wantCable {
			w.violate(FastestNetwork, "%s reaches %s over %s, beside a cable of %v Gbit/s: %+v", n.plan.Name, peer.plan.Name, l.Network, c.plan.Gigabits, l.Paths)
		}
	}
}
