package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/internal/household"
)

// replicated is the model of which all upstreams are replicas.
const replicated = "replicated"

// Counts of outcomes.
const (
	answeredByUpstream = "answered-by-an-upstream"
	answeredAfterHold  = "answered-after-a-hold"
)

// upstream is a server with what the scenario has done to it.
type upstream struct {
	*household.Upstream
	plan    Upstream
	owner   *host
	broken  bool
	changed time.Time
}

// addUpstreams gives half of the households two or three replicas, with faults and requests. It has
// its own random numbers, so that the rest of a seed's schedule does not depend on it.
func (g *generator) addUpstreams(seed uint64) {
	g.Rand = rand.New(rand.NewPCG(seed, 76))
	owners := slices.DeleteFunc(slices.Clone(g.Machines), func(m Machine) bool { return m.Late })
	if len(g.events) == 0 || g.oneIn(2) {
		return
	}
	for i := range 2 + g.IntN(2) {
		g.Upstreams = append(g.Upstreams, Upstream{Name: fmt.Sprint("u", i+1), On: pick(g, owners).Name,
			PrefillRate: pick(g, []float64{100, 400, 2000}), TokenMs: pick(g, []int{20, 80}), VLLM: !g.oneIn(3)})
	}
	add := func(at time.Duration, s Step) { g.events = append(g.events, event{max(at, 0), s}) }
	ask := func(at time.Duration) {
		s := Step{Do: AskUpstreams, Node: g.node(), Value: g.Int64N(1 << 20)}
		if g.oneIn(10) {
			s.Do = AbandonUpstreams
		}
		add(at, s)
	}
	others := slices.Clone(g.events)
	for _, e := range others {
		if !e.Do.isRequest() || g.oneIn(4) {
			ask(e.at + g.between(-3*time.Second, 5*time.Second))
		}
	}
	rush := pick(g, others).at - g.between(0, 4*time.Second)
	for range rushRequests {
		ask(rush + g.between(0, time.Second))
	}
	if u := pick(g, g.Upstreams); !g.oneIn(3) {
		began := rush + g.between(-10*time.Second, 10*time.Second)
		add(began, Step{Do: pick(g, []Action{UnplugUpstream, FailUpstream}), Node: u.On, Upstream: u.Name})
		add(max(began, 0)+g.between(5*time.Second, time.Minute), Step{Do: MendUpstream, Node: u.On, Upstream: u.Name})
	}
}

// startUpstreams starts the servers of a machine that has not started yet.
func (w *world) startUpstreams(n *host, all []Upstream) {
	for _, plan := range all {
		if plan.On != n.plan.Name {
			continue
		}
		server := w.house.StartUpstream(household.UpstreamSpec{VLLM: plan.VLLM, PrefillRate: plan.PrefillRate,
			TokenTime: time.Duration(plan.TokenMs) * time.Millisecond, Prompts: 8})
		n.Spec.Flags += fmt.Sprintf(" --upstream %s=%s --upstream-replica %[1]s=%[3]s", plan.Name, server.URL, replicated)
		w.upstreams = append(w.upstreams, &upstream{Upstream: server, plan: plan, owner: n})
	}
}

func (w *world) changeUpstream(name string, do Action) {
	i := slices.IndexFunc(w.upstreams, func(u *upstream) bool { return u.plan.Name == name })
	if i < 0 {
		w.t.Fatalf("the scenario has no upstream %q", name)
	}
	u := w.upstreams[i]
	w.house.Notef("%s: %s", name, do)
	w.locked(func() {
		u.broken = do != MendUpstream
		u.changed = time.Now()
	})
	u.SetUnplugged(do == UnplugUpstream)
	u.Change(func(s *household.UpstreamSpec) { s.Failing = do == FailUpstream })
	w.record(do)
}

// steady includes its node. The caller holds the lock.
func (u *upstream) steady(since time.Time) bool {
	return u.owner.steady(since) && !u.broken && !u.changed.Add(grace).After(since)
}

// askUpstreams sends a request for the replicated model, and judges its outcome.
func (w *world) askUpstreams(entry *host, seed int64, abandon bool) {
	q, began := newQuery(seed), time.Now()
	path, body := q.request(Model{Name: replicated})
	defer w.beginDemand(false)()
	if abandon {
		ctx, cancel := context.WithTimeout(context.Background(), q.patience)
		defer cancel()
		entry.call(ctx, http.MethodPost, ownerKey, path, body)
		w.count(string(AbandonUpstreams))
		return
	}
	r := w.request(entry, ownerKey, path, body)
	w.count(string(AskUpstreams))
	label := fmt.Sprintf("%s ask %s, for %.1f s", entry.plan.Name, replicated, time.Since(began).Seconds())
	output, failure := r.result()
	if failure != nil {
		w.house.Notef("%s: %v", label, failure)
		w.judgeUpstreamFailure(entry, began, r, failure)
		return
	}
	w.house.Notef("%s: from %s", label, r.header.Get("X-Tandem-Node"))
	w.count(answeredByUpstream)
	if strings.Contains(r.header.Get("X-Tandem-Reason"), "for a free replica") {
		w.count(answeredAfterHold)
	}
	if want := strings.TrimSpace(strings.Join(household.UpstreamWords(q.user, q.tokens), "")); output != want {
		w.violate(RightText, "the upstreams say %q, but %s said %q", want, entry.plan.Name, output)
	}
}

func (w *world) judgeUpstreamFailure(entry *host, began time.Time, r response, failure error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var some bool
	all, allContinue := true, true
	for _, u := range w.upstreams {
		some = some || u.steady(began)
		all = all && u.steady(began)
		allContinue = allContinue && u.plan.VLLM
	}
	honest := []int{http.StatusOK, http.StatusNotFound, http.StatusTooManyRequests, http.StatusBadGateway, http.StatusServiceUnavailable}
	cutOff := r.status == http.StatusOK || r.status == http.StatusBadGateway || r.status == http.StatusServiceUnavailable
	switch {
	case r.err != nil && !entry.steady(began):
	case !slices.Contains(honest, r.status):
		w.violateLocked(TrueReason, "a request to %s for %s ended with %v", entry.plan.Name, replicated, failure)
	case cutOff && !all && !allContinue: // only some kinds of servers can continue a response
	case entry.steady(began) && some:
		w.violateLocked(TrueReason, "a healthy upstream can serve %s, but %s said %v", replicated, entry.plan.Name, failure)
	}
}

// checkUpstreams asks through every node that stays on.
func (w *world) checkUpstreams() {
	for i, n := range w.nodes {
		if len(w.upstreams) > 0 && n.plan.SleepMinutes == 0 {
			w.askUpstreams(n, int64(i), false)
		}
	}
}
