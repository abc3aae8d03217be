package simulation

import (
	"slices"
	"time"
)

// stranded is the trouble of a node that has started with an empty data directory while no other
// could be reached. Until it meets one, it is a cluster of its own: nothing tells it that sleeping
// machines exist.
const stranded Action = "stranded"

// reachable reports whether a machine could answer another one now.
func (w *world) reachable(n *host) bool { return w.responsive(n) && !w.has(n, Unplug) }

// canMeetHousehold reports whether a node can reach one that knows the household.
func (w *world) canMeetHousehold(n *host) bool {
	knowsHousehold := func(other *host) bool { return other != n && w.reachable(other) && !w.has(other, stranded) }
	return w.reachable(n) && slices.ContainsFunc(w.nodes, knowsHousehold)
}

// watchNewcomer follows the first start of a node. It judges by the machines' state alone, so a
// node that could have met the others and did not is not excused.
func (w *world) watchNewcomer(n *host) {
	if w.has(n, stranded) || w.canMeetHousehold(n) {
		return
	}
	w.house.Notef("%s cannot reach any other node", n.plan.Name)
	w.setTrouble(n, stranded, true)
	w.newcomers.Go(func() {
		for alone := time.Now(); w.has(n, stranded); <-time.After(time.Second) {
			if !w.canMeetHousehold(n) {
				alone = time.Now()
			}
			if time.Since(alone) >= newsTime {
				w.setTrouble(n, stranded, false)
			}
		}
	})
}

// introduceNewcomers has the owner wake the other machines for a stranded node.
func (w *world) introduceNewcomers() {
	for _, n := range w.nodes {
		if !w.has(n, stranded) {
			continue
		}
		for _, other := range w.nodes {
			other.Resume()
		}
		w.setTrouble(n, stranded, false)
	}
	w.newcomers.Wait()
}
