package simulation

import (
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"
)

// alias is what the owner has done with the name for a model and its fallback.
type alias struct {
	name     string
	models   []*model
	exists   bool
	limited  bool // it has a wait
	doubtful bool // a command is running, or has failed, perhaps halfway
	changed  time.Time
	news     news // of its last change
}

// Counts of outcomes.
const (
	answeredByFirst    = "alias-answered-by-first"
	answeredByFallback = "alias-answered-by-fallback"
)

// addAlias gives most households an alias, with requests beside the others. It has its own random
// numbers, so that the rest of a seed's schedule does not depend on it.
func (g *generator) addAlias(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 53))
	chats := slices.DeleteFunc(slices.Clone(g.Models), func(m Model) bool { return m.Embedder })
	if len(chats) < 2 || g.oneIn(3) {
		return
	}
	order := g.Perm(len(chats))
	add := func(at time.Duration, do Action, node string, value int64) {
		g.events = append(g.events, event{at, Step{Do: do, Node: node, Model: chats[order[0]].Name, Fallback: chats[order[1]].Name, Value: value}})
	}
	for _, e := range slices.Clone(g.events) {
		if g.oneIn(3) {
			add(e.at+g.between(0, 5*time.Second), AskAlias, g.node(), g.Int64N(1<<20))
		}
	}
	waits := []int64{0, 0, 3, 30}
	add(0, SetAlias, g.Machines[0].Name, pick(g, waits))
	if g.oneIn(2) {
		add(g.between(0, g.now), pick(g, []Action{SetAlias, Unalias}), g.node(), pick(g, waits))
	}
}

func (w *world) alias(s Step) *alias {
	w.mu.Lock()
	defer w.mu.Unlock()
	name := s.Model + "-or-" + s.Fallback
	if i := slices.IndexFunc(w.aliases, func(a *alias) bool { return a.name == name }); i >= 0 {
		return w.aliases[i]
	}
	a := &alias{name: name, models: []*model{w.model(s.Model), w.model(s.Fallback)}}
	w.aliases = append(w.aliases, a)
	return a
}

// changeAlias carries out SetAlias or Unalias.
func (w *world) changeAlias(n *host, s Step) bool {
	a := w.alias(s)
	path, body := "/admin/models/unalias", object{"name": a.name}
	if s.Do == SetAlias {
		path, body = "/admin/models/alias", object{"name": a.name, "models": []string{s.Model, s.Fallback}, "wait_seconds": s.Value}
	}
	var wasDoubtful bool
	w.locked(func() { wasDoubtful, a.doubtful = a.doubtful, true })
	r := w.admin(n, path, body)
	w.locked(func() {
		a.changed = time.Now()
		if r.ok() {
			a.exists = s.Do == SetAlias
			a.limited = s.Value > 0
			a.doubtful = w.diverged && a.news != nil && !w.mustKnow(n, a.news, time.Now()) // either change may win
			a.news = w.newsFrom(n)
		} else if r.refused() {
			a.doubtful = wasDoubtful
		}
	})
	return r.ok()
}

// knownTo reports whether a node must have had the alias's present state at a time. A node that
// was installed later may have lost it with its cluster's only voter. The caller holds the lock.
func (w *world) knownTo(entry *host, a *alias, since time.Time) bool {
	reinstalled := slices.ContainsFunc(w.nodes, func(n *host) bool { return n.installed.After(a.changed) }) && slices.Contains(w.history, Reinstall)
	allSteady := !slices.ContainsFunc(w.nodes, func(n *host) bool { return !n.steady(since) })
	told := allSteady && w.rewound.Before(a.changed) || w.mustKnow(entry, a.news, since)
	return !a.doubtful && a.changed.Add(newsTime).Before(since) && entry.steady(since) && told && !reinstalled
}

var modelField = regexp.MustCompile(`"model":"([^"]*)"`)

// askAlias sends a request for an alias and judges its outcome.
func (w *world) askAlias(entry *host, a *alias, seed int64) {
	q, began := newQuery(seed), time.Now()
	path, body := q.request(Model{Name: a.name})
	defer w.beginDemand(w.hopeless(a.models[0]) && w.hopeless(a.models[1]))()
	r := w.request(entry, ownerKey, path, body)
	w.count(string(AskAlias))
	named, reason := r.header.Get("X-Tandem-Model"), r.header.Get("X-Tandem-Fallback")
	w.house.Notef("%s ask %s, for %.1f s: %d from %q; %s", entry.plan.Name, a.name, time.Since(began).Seconds(), r.status, named, reason)
	if !r.ok() {
		w.house.Notef("%s ask %s: %v", entry.plan.Name, a.name, r)
		w.judgeAliasRefusal(entry, a, began, r)
		return
	}
	i := slices.IndexFunc(a.models, func(m *model) bool { return m.Name == strings.TrimSuffix(named, ":latest") })
	namesAnother := slices.ContainsFunc(modelField.FindAllSubmatch(r.body, -1), func(field [][]byte) bool { return string(field[1]) != named })
	if i < 0 || namesAnother || (i > 0) != (reason != "") {
		w.violate(AliasNamesModel, "%s has the model %q and the reason %q in its headers, and the body %v", a.name, named, reason, r)
		return
	}
	w.judgeChoice(entry, a, began, i, reason)
	output, err := r.output()
	if err != nil { // the stream had begun, and so had to stay with its model
		w.judgeFailure(entry, a.models[i], began, r, err)
		return
	}
	w.count([]string{answeredByFirst, answeredByFallback}[i])
	w.judgeOutput(entry, a.models[i], began, r, w.versionOf(a.models[i], q, output), output)
}

func (w *world) judgeChoice(entry *host, a *alias, began time.Time, chosen int, reason string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch first := a.models[0]; {
	case !w.knownTo(entry, a, began):
	case !a.exists:
		w.violateLocked(DeletedStays, "%s serves the alias %s", entry.plan.Name, a.name)
	case chosen > 0 && !a.limited && first.settled(began) && w.servable(first, began):
		w.violateLocked(NoVainFallback, "healthy nodes can serve %s, but %s said %s", first.Name, entry.plan.Name, reason)
	}
}

func (w *world) judgeAliasRefusal(entry *host, a *alias, began time.Time, r response) {
	w.mu.Lock()
	defer w.mu.Unlock()
	canAnswer := func(m *model) bool { return m.settled(began) && w.servable(m, began) }
	switch {
	case r.err != nil && !entry.steady(began):
	case r.status != http.StatusNotFound && r.status != http.StatusServiceUnavailable:
		w.violateLocked(TrueReason, "a request to %s for %s ended with %v", entry.plan.Name, a.name, r)
	case a.exists && w.knownTo(entry, a, began) && slices.ContainsFunc(a.models, canAnswer):
		w.violateLocked(TrueReason, "healthy nodes can serve a model of %s, but %s said %v", a.name, entry.plan.Name, r)
	}
}

// checkAliases asks for each alias through each node, after healing.
func (w *world) checkAliases() {
	for _, a := range w.aliases {
		for i, n := range w.nodes {
			w.askAlias(w.entry(n), a, int64(i))
		}
	}
}
