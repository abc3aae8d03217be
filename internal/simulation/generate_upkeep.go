package simulation

import (
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// firstUpkeepSeed is above the seeds of `make ci`, which runs saved schedules of these stories instead.
	firstUpkeepSeed = 101
	// fullDiskCommands is how many commands of one household meet a full disk.
	fullDiskCommands = 4
	// rotationTime is how long nodes take to refuse a replaced secret.
	rotationTime = 30 * time.Second
)

// addUpkeep ends some schedules with commands on a full disk, or a restore across a rotation. It has its
// own random numbers, so that the rest of a seed's schedule does not depend on it.
func (g *generator) addUpkeep(seed uint64) {
	if seed < firstUpkeepSeed {
		return
	}
	g.Rand = rand.New(rand.NewPCG(seed, 301))
	for _, e := range g.events {
		g.now = max(g.now, e.at+newsTime)
	}
	if g.oneIn(2) {
		for range fullDiskCommands {
			g.commandOnFullDisk()
		}
	}
	if g.oneIn(3) {
		g.restoreAcrossRotation()
	}
}

// commandOnFullDisk adds any of the owner's commands, after the one that gives it something to change.
func (g *generator) commandOnFullDisk() {
	choices := [][]Action{{Pause}, {Pause, Unpause}, {Drain}, {Drain, Undrain}, {SetRole}, {Pin}, {Pin, Unpin}, {Unload}, {Pull}, {PullAll},
		{Update}, {Delete}, {Pull, Remove}, {Recover}, {Set}, {Rotate}, {SetAlias}, {SetAlias, Unalias}}
	if g.Keys && g.oneIn(3) {
		choices = [][]Action{{CreateKey}, {CreateKey, DeleteKey}, {CreateKey, DeleteKey}}
	}
	chats := slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || m.Imported })
	g.Shuffle(len(chats), func(i, j int) { chats[i], chats[j] = chats[j], chats[i] })
	s := Step{Node: g.node(), Model: chats[0].Name, Fallback: chats[len(chats)-1].Name, Value: 1}
	actions := pick(g, choices)
	for i, do := range actions {
		s.Do = do
		s.FullDisk = i == len(actions)-1
		if do == Set {
			s.Value = 400 + g.Int64N(200)
		}
		g.then(s)
	}
}

// restoreAcrossRotation has the owner react to a leaked key, and later restore an earlier backup.
func (g *generator) restoreAcrossRotation() {
	victim := g.node()
	if g.Keys {
		g.then(Step{Do: CreateKey, Node: g.node()})
	}
	g.backUp(victim)
	if g.Keys {
		g.then(Step{Do: DeleteKey, Node: g.node()})
	}
	g.then(Step{Do: Rotate, Node: g.node()})
	g.now += rotationTime
	g.wait()
	g.then(Step{Do: RollBack, Node: victim})
}
