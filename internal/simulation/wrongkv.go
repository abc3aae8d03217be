package simulation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"tandem/node/engine/enginetest"
)

// Miscompute is one request during which an engine writes wrong KV. The owner restarts that machine,
// and begins further chats with the same system prompt, which Value seeds.
const Miscompute Action = "miscompute"

// GarbageEnds is broken if wrong KV outlasts a restart and some idle time.
const GarbageEnds Invariant = "one wrong computation does not spoil later chats"

const (
	// garbageCured counts the stories in which wrong KV was restored, and then dropped.
	garbageCured = "garbage-cured"
	// readingTime is the pause between two chats of the story.
	readingTime = 20 * time.Second
	// laterChats follow the restart. The first one's restore leads to the spot check, which on the
	// slowest machines takes two pauses.
	laterChats = 3
)

// addMiscompute ends some schedules with that story. It has its own random numbers, as addUpkeep does.
func (g *generator) addMiscompute(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 240))
	if seed < firstUpkeepSeed || !g.oneIn(3) {
		return
	}
	for _, e := range g.events {
		g.now = max(g.now, e.at+newsTime)
	}
	chats := slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || m.Imported })
	g.then(Step{Do: Miscompute, Node: g.node(), Model: pick(g, chats).Name, Value: g.Int64N(1000)})
}

func (w *world) miscompute(n *host, m *model, seed int64) {
	w.pending.Wait()
	system := string(enginetest.Fragile) + strings.Repeat(fmt.Sprintf("You run house %d. ", seed), 10+int(seed%40))
	mends := map[*host]func() bool{}
	for _, other := range w.nodes {
		mends[other] = other.Miscompute()
	}
	w.getsGarbage(n, m, system, 0)
	faulty := slices.DeleteFunc(slices.Clone(w.nodes), func(other *host) bool { return !mends[other]() })
	if len(faulty) == 0 { // nobody serves the model
		return
	}
	for _, other := range faulty {
		if !w.attend(other) {
			return
		}
		w.stop(other)
		w.start(other)
	}
	w.record(Miscompute)
	pause := readingTime
	if m.Whole { // its check cannot be divided, so it must fit into one pause
		pause *= 2
	}
	garbage := 0
	for chat := range laterChats {
		<-time.After(pause)
		if w.getsGarbage(w.nodes[(int(seed)+chat)%len(w.nodes)], m, system, 1+chat) {
			garbage++
		}
	}
	if garbage == laterChats {
		w.violate(GarbageEnds, "after a restart, %d of %d new chats with %s are garbage", garbage, laterChats, m.Name)
	} else if garbage > 0 {
		w.count(garbageCured)
	}
}

// getsGarbage begins a chat, and reports whether it gets a text that no version of the model writes.
func (w *world) getsGarbage(n *host, m *model, system string, chat int) bool {
	entry := w.entry(n)
	if entry == nil {
		return false
	}
	defer w.beginDemand(w.hopeless(m))()
	q, began := query{system: system, user: fmt.Sprint("Question ", chat, "."), tokens: 8}, time.Now()
	path, body := q.request(m.Model)
	r := w.request(entry, ownerKey, path, body)
	output, failure := r.result()
	w.house.Notef("%s chat %d with %s: %q from %s %s (%v)", entry.plan.Name, chat, m.Name, output, r.header.Get("X-Tandem-Node"), r.header.Get("X-Tandem-Stages"), failure)
	if failure != nil {
		w.judgeFailure(entry, m, began, r, failure)
		return false
	}
	return w.versionOf(m, q, output) == 0
}
