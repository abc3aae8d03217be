package simulation

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// importedModel is the name of the files that no registry has.
const importedModel = "own"

// episodesPerStory is about how many ordinary episodes take as long as one story.
const episodesPerStory = 4

// diskSizes are the numbers of machines in households with stories. Most are pairs, where one disk
// holds the only vote.
var diskSizes = []int{2, 2, 2, 2, 2, 2, 3, 3, 3, 4, 5}

// hasStories chooses the seeds whose owners copy and replace disks. It has its own random numbers,
// so that the schedules of the other seeds do not depend on it.
func hasStories(seed uint64) bool { return rand.New(rand.NewPCG(seed, 71)).IntN(3) > 0 }

// addStories fills a schedule with stories, and with ordinary episodes that overlap them. A story is
// a fault of a disk, with the owner's changes before, during and after it.
func (g *generator) addStories(episodes int, kinds []func()) {
	stories := []func(string){g.rollBack, g.rollBack, g.rollBack, g.loseVolume, g.loseVolume, g.restoreModels,
		g.recoverAway, g.importAway, g.restartAlone, g.clone}
	for range (episodes + episodesPerStory - 1) / episodesPerStory {
		if g.Keys {
			g.then(Step{Do: CreateKey, Node: g.node()})
		}
		g.changes(g.node())
		if g.oneIn(2) {
			pick(g, kinds)()
		}
		victim := g.node()
		if g.oneIn(3) {
			victim = g.Machines[0].Name
		}
		pick(g, stories)(victim)
		g.aftermath(victim)
	}
}

// addLatecomers adds the model and the machines that only stories bring about.
func (g *generator) addLatecomers() {
	g.Models = append(g.Models, Model{Name: importedModel, Layers: 1, Imported: true})
	g.Machines = append(g.Machines, g.clones...)
}

// then adds a step and moves on by a few seconds.
func (g *generator) then(s Step) {
	g.at(0, s)
	g.now += g.between(3*time.Second, 8*time.Second)
}

// wait is sometimes too short for the nodes to notice each other, and sometimes long enough for them
// to be judged again.
func (g *generator) wait() {
	g.now += pick(g, []time.Duration{0, 20 * time.Second, grace + 2*newsTime})
}

func (g *generator) otherThan(name string) string {
	for {
		if other := g.node(); other != name {
			return other
		}
	}
}

// changes adds a few commands of the owner, mostly on one node.
func (g *generator) changes(usual string) {
	for range 1 + g.IntN(3) {
		node := usual
		if g.oneIn(4) {
			node = g.node()
		}
		m := pick(g, g.Models)
		choices := [][]Step{
			{{Do: Import, Node: node, Model: importedModel}},
			{{Do: Import, Node: node, Model: importedModel}, {Do: PullAll, Node: node, Model: importedModel}},
			{{Do: PullAll, Node: pick(g, m.On), Model: m.Name}},
			{{Do: Pin, Node: node, Model: m.Name, Value: 1}},
			{{Do: pick(g, []Action{Delete, Remove, Update}), Node: node, Model: m.Name}},
			{{Do: pick(g, []Action{Delete, Remove}), Node: node, Model: importedModel}},
		}
		if g.Keys {
			choices = append(choices, []Step{{Do: CreateKey, Node: node}})
		}
		for _, s := range pick(g, choices) {
			g.then(s)
		}
	}
}

// missedChanges adds changes that the next fault may undo. Another node may be away meanwhile, until
// back is called.
func (g *generator) missedChanges(victim string) (back func()) {
	back = func() {}
	author := g.node()
	if g.oneIn(3) {
		author = victim
		other := g.otherThan(victim)
		absence := pick(g, [][2]Action{{Shutdown, Start}, {Shutdown, Start}, {CutPower, Start}, {Unplug, MendLink}})
		g.then(Step{Do: absence[0], Node: other})
		back = func() { g.then(Step{Do: absence[1], Node: other}) }
	}
	g.changes(author)
	if g.Keys && !g.oneIn(4) {
		g.then(Step{Do: DeleteKey, Node: author})
	}
	return back
}

// backUp copies the disk of a node, which may be stopped for that.
func (g *generator) backUp(victim string) {
	if g.oneIn(3) {
		g.then(Step{Do: Shutdown, Node: victim})
		g.then(Step{Do: Snapshot, Node: victim})
		g.then(Step{Do: Start, Node: victim})
		g.wait()
		return
	}
	g.then(Step{Do: Snapshot, Node: victim})
}

func (g *generator) rollBack(victim string) {
	g.backUp(victim)
	g.changes(g.otherThan(victim))
	back := g.missedChanges(victim)
	if g.oneIn(3) {
		g.then(Step{Do: Shutdown, Node: victim})
	}
	g.then(Step{Do: RollBack, Node: victim})
	back()
}

func (g *generator) loseVolume(victim string) {
	back := g.missedChanges(victim)
	g.then(Step{Do: LoseVolume, Node: victim})
	back()
	g.wait()
	if g.oneIn(2) {
		g.changes(g.node())
	}
	g.then(Step{Do: MountVolume, Node: victim})
}

func (g *generator) restoreModels(string) {
	m := pick(g, g.Models)
	victim := pick(g, m.On)
	if g.oneIn(2) {
		m.Name = importedModel
		g.then(Step{Do: Import, Node: victim, Model: m.Name})
	}
	g.backUp(victim)
	g.then(Step{Do: pick(g, []Action{Remove, Delete}), Node: victim, Model: m.Name})
	g.wait()
	g.then(Step{Do: RestoreModels, Node: victim})
}

// recoverAway has a node that is cut off make itself a cluster of one.
func (g *generator) recoverAway(victim string) {
	g.then(Step{Do: Unplug, Node: victim})
	back := g.missedChanges(g.otherThan(victim))
	g.then(Step{Do: Recover, Node: victim})
	if g.oneIn(2) {
		g.changes(victim)
	}
	g.then(Step{Do: MendLink, Node: victim})
	back()
}

// importAway has a file imported that no peer sees, while they may delete another of its name.
func (g *generator) importAway(victim string) {
	other := g.otherThan(victim)
	g.then(Step{Do: Import, Node: other, Model: importedModel})
	absence := pick(g, [][2]Action{{Shutdown, Start}, {Unplug, MendLink}})
	g.then(Step{Do: absence[0], Node: victim})
	g.then(Step{Do: Import, Node: victim, Model: importedModel})
	if !g.oneIn(3) {
		g.then(Step{Do: Delete, Node: other, Model: importedModel})
	}
	g.then(Step{Do: absence[1], Node: victim})
}

func (g *generator) restartAlone(victim string) {
	g.changes(g.node())
	g.then(Step{Do: RestartAlone, Node: victim, Value: g.Int64N(2)})
}

// clone adds a machine, which no other episode concerns.
func (g *generator) clone(original string) {
	back := g.missedChanges(original)
	m := pick(g, g.Machines)
	m.Name = fmt.Sprint("c", len(g.clones)+1)
	m.Late = true
	m.Inherits = false
	g.clones = append(g.clones, m)
	g.then(Step{Do: Clone, Node: m.Name, From: original})
	back()
}

// aftermath goes on using the household, which is when a log that was rolled back overtakes its
// former self.
func (g *generator) aftermath(victim string) {
	g.wait()
	if !g.oneIn(3) {
		node := g.node()
		for range 1 + g.IntN(12) {
			g.at(0, Step{Do: Set, Node: node, Value: 400 + g.Int64N(200)})
		}
		g.now += 10 * time.Second
	}
	switch node := pick(g, []string{g.node(), g.otherThan(victim)}); g.IntN(3) {
	case 0:
		g.then(Step{Do: RestartAlone, Node: node, Value: g.Int64N(2)})
	case 1:
		g.then(Step{Do: Shutdown, Node: node})
		g.then(Step{Do: Start, Node: node})
	}
	g.at(g.between(0, time.Minute), Step{Do: Ask, Node: g.node(), Model: importedModel, Value: g.Int64N(1 << 20)})
	g.traffic()
}
