package usage

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"tandem/cluster/member"
	"tandem/internal/clip"
	"tandem/internal/units"
	"tandem/node/internal/contract"
)

type period struct {
	name, words string
	length      time.Duration
}

var periods = []period{{"hour", "the last hour", time.Hour}, {"day", "the last 24 hours", day}, {"week", "the last 7 days", 7 * day}, {"month", "the last 30 days", 30 * day}}

func periodNamed(name string) (period, error) {
	for _, p := range periods {
		if p.name == cmp.Or(name, "week") {
			return p, nil
		}
	}
	return period{}, contract.BadRequest("period", "period: %q is unknown; allowed: hour, day, week, month", clip.Text(name, 40))
}

// Report is the response of GET /admin/usage.
type Report struct {
	Period  string   `json:"period"`
	Summary []string `json:"summary"`          // sentences: who served the tokens, what was saved, and what faster links would save
	Gains   []string `json:"gains,omitempty"`  // for each machine: what would have happened without it
	Advice  []string `json:"advice,omitempty"` // for each node that did not help: why, and what would change that
	Notes   []string `json:"notes,omitempty"`  // nodes whose history is missing
	Total   Group    `json:"total"`
	// The groups are sorted by tokens, most first.
	Nodes  []Group `json:"nodes"`
	Models []Group `json:"models"`
	Keys   []Group `json:"keys"` // the name of requests without a key is ""

	FasterLinks []FasterLink `json:"faster_links,omitempty"`
}

// Group is the totals of one node, model or key, and the figures that follow from them.
type Group struct {
	Name string `json:"name"`
	Totals
	Share        float64 `json:"share"`                               // of all tokens, from 0 to 1
	PrefillRate  float64 `json:"prefill_tokens_per_second,omitempty"` // of one request, while it ran
	DecodeRate   float64 `json:"decode_tokens_per_second,omitempty"`
	MeanTTFT     float64 `json:"mean_ttft_seconds,omitempty"`
	SavedSeconds float64 `json:"estimated_saved_seconds,omitempty"`
	// CacheGainSeconds is what the caches saved beyond a single slot.
	CacheGainSeconds float64 `json:"cache_gain_seconds,omitempty"`
	// Without a node, requests would have taken GainSeconds longer, and FailedWithout would have failed.
	GainSeconds   float64 `json:"gain_seconds,omitempty"`
	FailedWithout int64   `json:"failed_without,omitempty"`
	Verdict       string  `json:"verdict,omitempty"` // those two as a sentence, or why both are zero; "" with too little data
}

func ratio[A, B int64 | float64](a A, b B) float64 {
	if b <= 0 {
		return 0
	}
	return float64(a) / float64(b)
}

func groupOf(name string, t Totals, allTokens int64) Group {
	t.FasterLink = LinkGain{} // it belongs to a pair of nodes
	return Group{Name: name, Totals: t, Share: ratio(t.Tokens(), allTokens), MeanTTFT: ratio(t.TTFTSeconds, t.Generations),
		PrefillRate: ratio(t.PrefillTokens, t.PrefillSeconds), DecodeRate: ratio(t.DecodeTokens, t.DecodeSeconds),
		SavedSeconds: t.Saved.CacheSeconds + t.Saved.PeerSeconds + t.Saved.RemoteSeconds + t.Saved.SharedSeconds, CacheGainSeconds: t.cacheGain()}
}

// noticeable is the shortest time, in seconds, that a report mentions.
const noticeable = 0.05

func (t Totals) cacheGain() float64 {
	if seconds := t.Saved.CacheSeconds + t.Saved.PeerSeconds - t.SlotSeconds; math.Abs(seconds) >= noticeable {
		return seconds
	}
	return 0
}

func groupBy(rows []Row, allTokens int64, name func(Row) string) []Group {
	sums := map[string]Totals{}
	for _, r := range rows {
		sum := sums[name(r)]
		sum.add(r.Totals)
		sums[name(r)] = sum
	}
	groups := []Group{}
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		groups = append(groups, groupOf(name, sums[name], allTokens))
	}
	slices.SortStableFunc(groups, func(a, b Group) int { return cmp.Compare(b.Tokens(), a.Tokens()) })
	return groups
}

// Report sums a period over all nodes. The default period is a week.
func (s *Store) Report(ctx context.Context, name string) (Report, error) {
	p, err := periodNamed(name)
	if err != nil {
		return Report{}, err
	}
	histories, notes := s.gather(ctx, p.length)
	var rows []Row
	for _, h := range histories {
		rows = append(rows, h.Rows...)
	}
	var machines []machine
	for id, peer := range s.fleet.Snapshot() {
		if peer.Member.Name == "" || peer.Member.State == member.Left || s.fleet.Catalog.Forgotten(id) {
			continue
		}
		m := machine{Peer: peer}
		if began := histories[id].Began; !began.IsZero() {
			m.recorded = time.Since(began)
		}
		machines = append(machines, m)
		row := Row{Cell: Cell{Node: peer.Member.Name}} // lists a node that did nothing
		if peer.Member.State == member.Sleeping {
			row.AsleepSeconds = min(time.Since(peer.Member.Since), p.length).Seconds()
		}
		rows = append(rows, row)
	}
	report := summarize(rows, p)
	report.Advice, report.Notes = advise(report, machines, p), notes
	report.addGains(machines, p)
	report.addLinks(rows, machines, p)
	return report, nil
}

func summarize(rows []Row, p period) Report {
	var total Totals
	for _, r := range rows {
		total.add(r.Totals)
	}
	total.Gain = Gain{} // those of different nodes do not add up
	tokens := total.Tokens()
	work := slices.DeleteFunc(slices.Clone(rows), func(r Row) bool { return r.Model == "" })
	report := Report{Period: p.name, Total: groupOf("", total, tokens),
		Nodes:  groupBy(rows, tokens, func(r Row) string { return r.Node }),
		Models: groupBy(work, tokens, func(r Row) string { return r.Model }),
		Keys:   groupBy(work, tokens, func(r Row) string { return r.Key })}
	report.Summary = []string{"No requests in " + p.words + "."}
	if tokens > 0 {
		report.Summary = []string{sharesInWords(report, p), savingsInWords(total)}
	}
	if total.Preloads.Count > 0 {
		report.Summary = append(report.Summary, total.Preloads.inWords())
	}
	return report
}

func percent(share float64) string {
	if share > 0 && share < 0.005 {
		return "under 1 %"
	}
	return fmt.Sprintf("%.0f %%", 100*share)
}

// list joins items as in "a, b and c".
func list(items []string) string {
	last := len(items) - 1
	if last == 0 {
		return items[0]
	}
	return strings.Join(items[:last], ", ") + " and " + items[last]
}

func sharesInWords(r Report, p period) string {
	const namesMax = 4
	working := slices.DeleteFunc(slices.Clone(r.Nodes), func(g Group) bool { return g.Tokens() <= 0 })
	tokens := humanize.Comma(r.Total.Tokens())
	if len(working) == 1 {
		return fmt.Sprintf("In %s, %s served all %s tokens.", p.words, working[0].Name, tokens)
	}
	var items []string
	rest := 1.0
	for i, g := range working {
		if i == namesMax-1 && len(working) > namesMax {
			items = append(items, fmt.Sprintf("%d others %s", len(working)-i, percent(rest)))
			break
		}
		if rest -= g.Share; i == 0 {
			items = append(items, fmt.Sprintf("%s served %s of %s tokens", g.Name, percent(g.Share), tokens))
		} else {
			items = append(items, g.Name+" "+percent(g.Share))
		}
	}
	return fmt.Sprintf("In %s, %s.", p.words, list(items))
}

// savingsInWords leads with all that the cache saved, which is the figure of every other screen.
func savingsInWords(t Totals) string {
	switch seconds := t.Saved.CacheSeconds + t.Saved.PeerSeconds; {
	case seconds >= noticeable && t.cacheGain() > 0 && t.SlotSeconds >= noticeable:
		return fmt.Sprintf("The cache saved about %s, %s more than a single slot would.", units.Seconds(seconds), units.Seconds(t.cacheGain()))
	case seconds >= noticeable && t.cacheGain() > 0:
		return "The cache saved about " + units.Seconds(seconds) + " of reading."
	case seconds >= noticeable:
		return "The cache saved about " + units.Seconds(seconds) + ", as a server with a single slot would too."
	case seconds <= -noticeable:
		return "The cache cost about " + units.Seconds(-seconds) + " more than it saved."
	case t.CachedTokens > 0:
		return "The cache saved the prefill of " + humanize.Comma(t.CachedTokens) + " tokens."
	}
	return "No prompt was found in the cache."
}
