package clusterbench

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"tandem/internal/units"
)

// section is a part of the report, as both Markdown and HTML show it.
type section struct {
	Title, Intro string
	Items        []string
	Charts       []chart // only in HTML
	Head         []string
	Rows         [][]string
}

func (s *section) row(cells ...string) { s.Rows = append(s.Rows, cells) }

func (r *Report) title() string { return "Cluster benchmark of " + r.Model }

func (r *Report) subtitle() string {
	return fmt.Sprintf("tandem %s, %s, measured in %s.", r.Version, r.Date.Format("2006-01-02 15:04 MST"), units.Seconds(r.Seconds))
}

func (r *Report) sections() []section {
	all := []section{{Title: "Machines", Items: r.verdicts()}, {Title: "Summary", Items: r.Findings}, {Title: "Not measured", Items: r.omissions()}, {Title: "Warnings", Items: r.warnings()},
		r.ttftSection(), r.breakEvenSection(), r.choiceSection(), r.interferenceSection(), r.routingSection(), r.nodeSection()}
	return slices.DeleteFunc(all, func(s section) bool { return len(s.Items)+len(s.Rows) == 0 })
}

const omissionsListed = 8 // for one reason

// omissions has one sentence for each reason.
func (r *Report) omissions() (out []string) {
	var reasons []string
	what := map[string][]string{}
	for _, gap := range r.NotMeasured {
		reasons = appendNew(reasons, gap.Why)
		what[gap.Why] = append(what[gap.Why], gap.What)
	}
	for _, why := range reasons {
		listed := what[why]
		if more := len(listed) - omissionsListed; more > 1 {
			listed = append(listed[:omissionsListed], fmt.Sprintf("%d more, which the JSON report lists", more))
		}
		out = append(out, fmt.Sprintf("%s — %s.", strings.Join(listed, "; "), why))
	}
	return out
}

func (r *Report) warnings() []string {
	out := slices.Clone(r.Notes)
	for _, gap := range r.Leftovers {
		out = append(out, fmt.Sprintf("KV blocks of the benchmark may remain on %s (%s). The next run removes them.", gap.What, gap.Why))
	}
	return out
}

const noValue = "–"

func latency(seconds float64) string {
	if seconds == 0 {
		return noValue
	}
	return units.Latency(seconds)
}

func linkRate(bytesPerSecond float64) string {
	if bytesPerSecond == 0 {
		return noValue
	}
	return units.LinkRate(bytesPerSecond)
}

func (r *Report) ttftSection() section {
	s := section{Title: "Time to first token", Head: []string{"Node", "KV from"}, Charts: r.ttftCharts(),
		Intro: "Timed on the node, so the client's own network is not included. Each cell has the median, half the range and the number of samples."}
	lengths := slices.DeleteFunc(slices.Clone(r.Lengths), func(tokens int) bool {
		return !slices.ContainsFunc(r.TTFT, func(row *TTFTRow) bool { return row.Tokens == tokens })
	})
	for _, tokens := range lengths {
		s.Head = append(s.Head, count(tokens)+" tokens")
	}
	for _, n := range r.Nodes {
		for _, series := range r.series(n.Name) {
			cells := []string{n.Name, series.label()}
			for _, tokens := range lengths {
				cells = append(cells, ttftCell(r.row(series, tokens)))
			}
			s.row(cells...)
		}
	}
	return s
}

func ttftCell(row *TTFTRow) string {
	switch {
	case row == nil:
		return noValue
	case len(row.Samples) == 1:
		return units.Latency(row.Median) + " (1)"
	}
	spread := ratio(slices.Max(row.Samples)-slices.Min(row.Samples), 2*row.Median)
	return fmt.Sprintf("%s ± %.0f %% (%d)", units.Latency(row.Median), 100*spread, len(row.Samples))
}

func (r *Report) breakEvenSection() section {
	s := section{Title: "Break-even", Head: []string{"Node", "KV from", "Beats local prefill", "Speed-up", "Link", "Link needed"},
		Intro: "Lengths between the measured ones are interpolated. Below the needed link rate, moving the KV takes longer than local prefill."}
	for _, e := range r.BreakEven {
		verdict := map[string]string{"always": "at every measured length", "never": "at no measured length"}[e.Verdict]
		var goodput float64
		for _, l := range r.Links {
			if l.From == e.From && l.To == e.Node && l.Transport == e.Transport {
				goodput = l.Goodput
			}
		}
		s.row(e.Node, e.label(), cmp.Or(verdict, fmt.Sprintf("%s about %s tokens", e.Verdict, count(e.Tokens))),
			fmt.Sprintf("%.1f× at %s tokens", e.Speedup, count(e.Longest)), linkRate(goodput), linkRate(e.Goodput))
	}
	return s
}

func (r *Report) choiceSection() section {
	s := section{Title: "What the scheduler would have chosen", Head: []string{"Node", "Prompt", "Choice", "Estimated", "Measured", "Fastest"},
		Intro: "The KV source that each node would have taken by itself, for a request that it decodes."}
	for _, c := range r.Choices {
		state, fastest := "cold", "the same"
		if c.CachedOn != "" {
			state = "cached on " + c.CachedOn
		}
		if c.Fastest != c.Chosen {
			fastest = c.Fastest.label() + ", " + units.Latency(c.Best)
		}
		s.row(c.Node, fmt.Sprintf("%s tokens, %s", count(c.Tokens), state), c.Chosen.label(), latency(c.Estimate), latency(c.Measured), fastest)
	}
	return s
}

func (r *Report) interferenceSection() section {
	s := section{Title: "Inter-token latency beside a long prefill", Head: []string{"Node", "Case", "Prefill on", "Mean", "Longest", "TTFT of the prompt", "Samples"}}
	var mean, longest []bar
	for _, row := range r.Interference {
		m := row.Median
		s.Intro = fmt.Sprintf("A response runs while a prompt of %s tokens arrives at its node. With roles, another node prefills the prompt and sends the KV.", count(row.Tokens))
		s.row(row.Node, row.Mode, cmp.Or(m.PrefilledOn, noValue), units.Latency(m.Mean), units.Latency(m.Longest), latency(m.TTFT), count(len(row.Samples)))
		label, ours := row.Node+": "+row.Mode, row.Mode == besideRouted
		mean, longest = append(mean, bar{label, m.Mean, ours}), append(longest, bar{label, m.Longest, ours})
	}
	s.Charts = []chart{barChart("Mean time between tokens", mean), barChart("Longest pause", longest)}
	return s
}

func (r *Report) routingSection() section {
	s := section{Title: "Routing against round robin", Head: []string{"Policy", "Mean TTFT, first turn", "Later turns", "Cached", "Total time", "Samples"}}
	var later, total []bar
	for _, row := range r.Routing {
		m := row.Median
		s.Intro = fmt.Sprintf("%d conversations of %d turns grow to %s tokens, with one request in flight for each node. Plain round robin is a load balancer in front of separate servers.",
			row.Conversations, row.Turns, count(row.Tokens))
		s.row(row.Policy, units.Latency(m.FirstTTFT), units.Latency(m.LaterTTFT), fmt.Sprintf("%.0f %%", 100*m.CachedShare), units.Latency(m.Seconds), count(len(row.Samples)))
		ours := row.Policy == policyCost
		later, total = append(later, bar{row.Policy, m.LaterTTFT, ours}), append(total, bar{row.Policy, m.Seconds, ours})
	}
	s.Charts = []chart{barChart("Mean TTFT of later turns", later), barChart("Total time", total)}
	return s
}

func (r *Report) nodeSection() section {
	s := section{Title: "Nodes", Head: []string{"Node", "Version", "Role", "Layout", "KV per token"}}
	for _, n := range r.Nodes {
		s.row(n.Name, n.Version, n.Role, n.Layout, units.Bytes(n.KVBytesPerToken))
	}
	return s
}

// Summary is the findings, omissions and warnings as plain text.
func (r *Report) Summary() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n%s\n", r.title(), r.subtitle())
	for _, s := range r.sections() {
		if len(s.Items) > 0 {
			fmt.Fprintf(&b, "\n%s\n  %s\n", s.Title, strings.Join(s.Items, "\n  "))
		}
	}
	return b.String()
}

var markdownText = strings.NewReplacer(`\`, `\\`, "|", `\|`, "<", `\<`, "[", `\[`, "*", `\*`, "\n", " ").Replace

// WriteMarkdown writes the report without its charts.
func (r *Report) WriteMarkdown(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintf(&b, "# %s\n\n%s\n", markdownText(r.title()), markdownText(r.subtitle()))
	for _, s := range r.sections() {
		fmt.Fprintf(&b, "\n## %s\n\n", s.Title)
		for _, item := range s.Items {
			fmt.Fprintf(&b, "- %s\n", markdownText(item))
		}
		if s.Intro != "" {
			fmt.Fprintf(&b, "%s\n\n", s.Intro)
		}
		if len(s.Rows) > 0 {
			writeTable(&b, s.Head, s.Rows)
		}
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// writeTable aligns the columns, so that the table can be read as text too.
func writeTable(b *strings.Builder, head []string, rows [][]string) {
	widths, rule := make([]int, len(head)), make([]string, len(head))
	for _, row := range append([][]string{head}, rows...) {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(markdownText(cell)))
			rule[i] = strings.Repeat("-", widths[i])
		}
	}
	for _, row := range append([][]string{head, rule}, rows...) {
		for i, cell := range row {
			fmt.Fprintf(b, "| %-*s ", widths[i], markdownText(cell))
		}
		b.WriteString("|\n")
	}
}

//go:embed report.html
var pageTemplate string

// WriteHTML writes a page that loads nothing and has no script.
func (r *Report) WriteHTML(w io.Writer) error {
	page, err := template.New("report").Parse(pageTemplate)
	if err != nil {
		return err
	}
	return page.Execute(w, map[string]any{"Title": r.title(), "Subtitle": r.subtitle(), "Sections": r.sections()})
}
