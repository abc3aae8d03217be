package simulation

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"tandem/node/engine/enginetest"
)

// Overwrite is the story of an owner who saves other weights over the file from which a model was
// imported, and later the former ones again. An odd Value restarts the machine in between.
const Overwrite Action = "overwrite"

// UnchangedFile is broken by a text that no version of a model writes, during that story or after it.
const UnchangedFile Invariant = "no answer comes from a file that has changed"

// strayVersion is that of the other weights. The owner never pulls or imports it.
const strayVersion = 1000

// addOverwrite ends some schedules with that story. It has its own random numbers, as addUpkeep does.
func (g *generator) addOverwrite(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 640))
	if seed < firstUpkeepSeed || !g.oneIn(3) {
		return
	}
	for _, e := range g.events {
		g.now = max(g.now, e.at+newsTime)
	}
	m := pick(g, slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder || m.Imported }))
	if g.oneIn(2) {
		m = g.Models[0] // the one that may be split
	}
	g.then(Step{Do: Overwrite, Node: pick(g, m.On), Model: m.Name, Value: g.Int64N(1000)})
}

func (w *world) overwrite(n *host, m *model, seed int64) {
	w.pending.Wait()
	if !w.attend(n) {
		return
	}
	var version int
	w.locked(func() { version = m.storedOn(n) })
	if version == 0 {
		return
	}
	original := n.Original(m.digests[version-1])
	save := func(version int) {
		file, err := m.file(version)
		if err != nil {
			w.t.Fatal(err)
		}
		w.house.Overwrite(original, file)
	}
	// The questions are repeated at the end, and would then restore any KV that was wrongly kept.
	chats := func(questions ...int) {
		for _, question := range questions {
			w.chatBesideOverwrite(w.nodes[(int(seed)+question)%len(w.nodes)], m, seed, question)
			<-time.After(time.Second)
		}
	}
	w.locked(func() { m.busy = true })
	chats(0)

	w.pending.Go(func() { w.chatBesideOverwrite(n, m, seed, 1) })
	<-time.After(time.Duration(seed) * time.Millisecond) // that chat is probably in its prefill
	save(strayVersion)
	chats(2, 3)
	w.pending.Wait()
	if seed%2 == 1 && w.attend(n) {
		w.stop(n)
		w.start(n)
		chats(4, 5)
	}

	save(version)
	w.locked(func() {
		m.busy = false
		m.changed = time.Now()
	})
	<-time.After(grace)
	chats(1, 2, 3, 4)
	w.record(Overwrite)
}

// chatBesideOverwrite asks one question of the story. Each has a prefix of its own, with the fragile token.
func (w *world) chatBesideOverwrite(n *host, m *model, seed int64, question int) {
	entry := w.entry(n)
	if entry == nil {
		return
	}
	defer w.beginDemand(w.hopeless(m))()
	q := query{system: fragilePrompt(seed*10+int64(question), 10), user: fmt.Sprintf("Question %c.", enginetest.Fragile), tokens: 8}
	began := time.Now()
	path, body := q.request(m.Model)
	r := w.request(entry, ownerKey, path, body)
	output, failure := r.result()
	w.house.Notef("%s question %d to %s: %q from %s %s (%v)", entry.plan.Name, question, m.Name, output, r.header.Get("X-Tandem-Node"), r.header.Get("X-Tandem-Stages"), failure)
	var overwritten bool
	w.locked(func() { overwritten = m.busy })
	switch {
	case failure == nil && w.versionOf(m, q, output) == 0:
		w.violate(UnchangedFile, "%s answers question %d to %s with %q", entry.plan.Name, question, m.Name, output)
	case failure == nil:
	case overwritten && r.status == http.StatusUnprocessableEntity: // the owner is told to import it again
	default:
		w.judgeFailure(entry, m, began, r, failure)
	}
}
