package simulation

import (
	"math/rand/v2"
	"time"
)

// turnTime is about how long one node takes to upgrade.
const turnTime = 2 * trialTime

// addUpgrades ends some schedules with upgrades that are cancelled, interrupted or undone. It must
// be the last story, and has its own random numbers like addUpkeep.
func (g *generator) addUpgrades(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 290))
	if seed < firstUpkeepSeed || !g.oneIn(3) {
		return
	}
	for _, e := range g.events {
		g.now = max(g.now, e.at+grace)
	}
	leader := g.node()
	for _, m := range g.Machines {
		if m.Name != leader && !g.oneIn(4) {
			g.at(0, Step{Do: AllowUpgrades, Node: m.Name, From: leader})
		}
	}
	for i := range 2 + g.IntN(2) {
		order := Step{Do: Upgrade, Node: leader, Value: int64(2 + i)}
		if i > 0 && g.oneIn(3) {
			order = Step{Do: GoBack, Node: leader}
		} else if g.oneIn(5) {
			order.Value = int64(i) // older than the last order
		}
		g.at(0, order)
		g.disturbUpgrade(leader)
	}
}

// disturbUpgrade follows an order with requests, and perhaps with a power cut and a cancellation.
func (g *generator) disturbUpgrade(leader string) {
	length := turnTime * time.Duration(min(len(g.Machines), smallHousehold))
	for range g.IntN(3) {
		g.at(g.between(0, length), Step{Do: Ask, Node: g.node(), Model: g.model(), Value: g.Int64N(1 << 20)})
	}
	if !g.oneIn(3) {
		victim, at := g.node(), g.between(0, turnTime)
		if victim != leader {
			at = g.between(trialTime, length)
		}
		g.at(at, Step{Do: CutPower, Node: victim})
		g.at(at+pick(g, []time.Duration{3 * time.Second, 30 * time.Second, 4 * time.Minute}), Step{Do: Start, Node: victim})
	}
	if g.oneIn(2) {
		length = g.between(0, pick(g, []time.Duration{2 * time.Second, length}))
		g.at(length, Step{Do: CancelUpgrade, Node: leader})
	}
	g.now += length
	g.wait()
}
