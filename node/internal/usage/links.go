package usage

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"tandem/internal/capacity"
	"tandem/internal/units"
	"tandem/node/internal/telemetry"
)

// linksAdvised is how many pairs of machines get a sentence.
const linksAdvised = 2

// LinkGain is what a 10 Gbit/s link would have saved.
type LinkGain struct {
	Requests int64   `json:"requests"`
	Seconds  float64 `json:"seconds"`
}

// FasterLink is a pair of machines whose link has delayed requests.
type FasterLink struct {
	Machines [2]string `json:"machines"`
	Goodput  float64   `json:"goodput,omitempty"` // of their link now, in bytes/s; 0: unknown
	LinkGain
}

// linkRows records a request that a faster link would have shortened. Both directions share a row.
func linkRows(r *telemetry.RequestTimeline, now time.Time) []Row {
	if r.Story == nil || r.Story.FasterLink.Seconds <= 0 {
		return nil
	}
	link := r.Story.FasterLink
	cell := minuteOf(now, min(link.From, link.To))
	cell.Peer = max(link.From, link.To)
	return []Row{{cell, Totals{FasterLink: LinkGain{Requests: 1, Seconds: link.Seconds}}}}
}

// addLinks lists the pairs that a faster link would help, the best first. It leaves out those that have
// got one since, or have lost a machine.
func (r *Report) addLinks(rows []Row, machines []machine, p period) {
	named := map[string]machine{}
	for _, m := range machines {
		named[m.Member.Name] = m
	}
	for _, row := range sumSince(rows, time.Time{}) {
		a, hasA := named[row.Node]
		b, hasB := named[row.Peer]
		if !hasA || !hasB || row.FasterLink.Seconds < gainMin {
			continue
		}
		if goodput := max(a.goodputFrom(b), b.goodputFrom(a)); goodput == 0 || capacity.IsSlowLink(goodput) {
			r.FasterLinks = append(r.FasterLinks, FasterLink{[2]string{row.Node, row.Peer}, goodput, row.FasterLink})
		}
	}
	slices.SortStableFunc(r.FasterLinks, func(a, b FasterLink) int { return cmp.Compare(b.Seconds, a.Seconds) })
	for _, link := range r.FasterLinks[:min(len(r.FasterLinks), linksAdvised)] {
		r.Summary = append(r.Summary, link.inWords(p))
	}
}

func (m machine) goodputFrom(other machine) float64 {
	for _, l := range m.Load.Links {
		if l.From == other.Member.ID {
			return l.Goodput
		}
	}
	return 0
}

func (l FasterLink) inWords(p period) string {
	text := fmt.Sprintf("A 10 Gbit/s link between %s and %s would have saved about %s on %s in %s.",
		l.Machines[0], l.Machines[1], units.Seconds(l.Seconds), english.Plural(int(l.Requests), "request", ""), p.words)
	if l.Goodput > 0 {
		text += " Theirs carries " + units.LinkRate(l.Goodput) + "."
	}
	return text
}
