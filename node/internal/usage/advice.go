package usage

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
	"tandem/internal/units"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
)

const (
	// A node does not help if it served less than helpfulShare of the tokens of at least
	// requestsToJudge requests.
	helpfulShare, requestsToJudge = 0.02, 5
	// slowerBy is the ratio of speeds from which one node counts as slower than another.
	slowerBy = 1.25
	// longQueue is a mean wait for a slot, in seconds, that a user notices.
	longQueue = 1
)

// machine is a member of the cluster.
type machine struct {
	fleet.Peer
	recorded time.Duration // since its history began; 0: unknown
}

// model returns the machine's report of a model; nil if it lacks it.
func (m machine) model(name string) *reports.ModelLoad {
	if i := slices.IndexFunc(m.Load.Models, func(l reports.ModelLoad) bool { return l.Name == name }); i >= 0 {
		return &m.Load.Models[i]
	}
	return nil
}

// share includes the machine's upstream servers, whose names end in @NODE.
func (m machine) share(r Report) (share float64) {
	for _, g := range r.Nodes {
		if g.Name == m.Member.Name || strings.HasSuffix(g.Name, "@"+m.Member.Name) {
			share += g.involvement(r.Total.Tokens())
		}
	}
	return share
}

// involvement is Share with the tokens that count for other nodes although this one helped with them.
func (g Group) involvement(allTokens int64) float64 {
	return g.Share + ratio(g.LentTokens+int64(g.Saved.SharedTokens-g.Saved.HelperTokens), allTokens)
}

// hasGained reports whether requests would have been slower, or have failed, without the machine.
func (m machine) hasGained(r Report) bool {
	return slices.ContainsFunc(r.Nodes, func(g Group) bool { return g.Name == m.Member.Name && (g.waitSaved() > 0 || g.Gain.Failed > 0) })
}

// advise explains each machine that did not help.
func advise(r Report, machines []machine, p period) (advice []string) {
	if r.Total.Requests < requestsToJudge || len(r.Models) == 0 {
		return nil
	}
	slices.SortFunc(machines, func(a, b machine) int {
		return cmp.Or(cmp.Compare(b.share(r), a.share(r)), cmp.Compare(a.Member.Name, b.Member.Name))
	})
	for _, m := range machines {
		share, served := m.share(r), "no"
		if share > 0 {
			served = percent(share) + " of the"
		}
		if share < helpfulShare && len(machines) > 1 && !m.hasGained(r) {
			advice = append(advice, fmt.Sprintf("%s served %s tokens: %s.", m.Member.Name, served, whyIdle(m, r, machines, p)))
		}
	}
	return advice
}

// whyIdle compares a machine with the busiest one that has the most used model. machines are
// sorted by share.
func whyIdle(m machine, r Report, machines []machine, p period) string {
	name, model := m.Member.Name, r.Models[0].Name
	switch {
	case m.Member.State == member.Failed:
		return fmt.Sprintf("it is unreachable. Start it, or run `tandem cluster remove %s`", name)
	case m.Load.Paused != "":
		return fmt.Sprintf("it is paused. `tandem resume %s` ends the pause", name)
	case m.Member.State == member.Draining:
		return "it is drained. Resume it on the Cluster page"
	}
	i := slices.IndexFunc(machines, func(other machine) bool { return other.model(model) != nil && other.Member.Name != name })
	if i < 0 {
		return fmt.Sprintf("most requests were for %s, which no other node has now. `tandem trace` shows where each request ran, and why", model)
	}
	busiest := machines[i].Member.Name
	own, theirs := m.model(model), machines[i].model(model)
	tooLarge := m.Load.Memory != nil && theirs.Facts.Size-m.Load.Memory.GPUBytes > m.Load.Memory.HostBytes
	switch {
	case tooLarge:
		return fmt.Sprintf("%s, the most used model, has %s and does not fit its memory. Give it a smaller model or an embedder with `tandem models pin MODEL --nodes %s`", model, units.Bytes(theirs.Facts.Size), name)
	case own == nil:
		return fmt.Sprintf("it does not have %s, the most used model. `tandem pull --all %[1]s` copies it there", model)
	case m.Member.Role == member.Prefill:
		return "its role is prefill, and remote prefill was seldom faster than local prefill. It would help with longer prompts, a faster link, or the role hybrid"
	case decodeRate(own) > 0 && decodeRate(theirs) >= slowerBy*decodeRate(own):
		return fmt.Sprintf("it decodes %s at %s tokens/s and %s at %s, so it gets requests only while %[3]s is busy or away. Give it a model of its own with `tandem models pin MODEL --nodes %[5]s`",
			model, units.Rate(decodeRate(own)), busiest, units.Rate(decodeRate(theirs)), name)
	}
	why := whyNotNeeded(r, m, busiest)
	if isNew := m.recorded > 0 && m.recorded+time.Hour < min(machines[i].recorded, p.length); isNew {
		why = "its history is only " + units.Seconds(m.recorded.Seconds()) + " old, and " + why
	}
	return why
}

func whyNotNeeded(r Report, m machine, busiest string) string {
	queue := ratio(r.Total.QueueSeconds, r.Total.Generations)
	switch {
	case m.Member.State == member.Sleeping:
		return fmt.Sprintf("it is asleep, and is woken only if that is faster than waiting for %s. Without --sleep-after it would share concurrent requests", busiest)
	case queue >= longQueue:
		return fmt.Sprintf("the scheduler expected other nodes to answer sooner, although requests queued for %s on average. The Requests page shows its estimates", units.Latency(queue))
	}
	return fmt.Sprintf("%s kept up without it (requests queued for %s on average). It would help with more concurrent requests, with a second model, or while %[1]s is away", busiest, units.Latency(queue))
}

// decodeRate is in tokens/s at the fewest streams that were measured; 0: unknown.
func decodeRate(l *reports.ModelLoad) float64 {
	if len(l.Decode) == 0 {
		return 0
	}
	return ratio(1000.0, l.Decode[0].Ms)
}
