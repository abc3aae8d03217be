package clusterbench

import (
	"fmt"
	"math"
	"slices"

	"tandem/internal/units"
)

// chart is the geometry of an SVG drawing; report.html has the markup and the colours.
type chart struct {
	Title  string
	Height float64
	Rules  []box
	Bars   []box
	Labels []label
	Lines  []line
}

type box struct {
	X, Y, Width, Height float64
	Class               string
}

type label struct {
	X, Y         float64
	Text, Anchor string
}

type line struct {
	Name, Class string
	Points      []label // Text is the value
}

// The drawing is 520 wide, as in report.html.
const (
	plotLeft, plotRight = 60.0, 490.0
	plotTop, plotBottom = 12.0, 232.0
	barLeft, barRight   = 200.0, 455.0
	barPitch            = 24.0
)

// ttftCharts has one chart for each link, with the receiver's own sources for comparison.
func (r *Report) ttftCharts() (charts []chart) {
	for _, n := range r.Nodes {
		all := r.series(n.Name)
		var peers []string
		for _, s := range all {
			if s.From != "" {
				peers = appendNew(peers, s.From)
			}
		}
		if len(peers) == 0 && len(all) > 0 {
			charts = append(charts, r.lineChart(n.Name, all))
		}
		for _, peer := range peers {
			ofLink := slices.DeleteFunc(slices.Clone(all), func(s Series) bool { return s.From != "" && s.From != peer })
			charts = append(charts, r.lineChart(fmt.Sprintf("%s, with KV from %s", n.Name, peer), ofLink))
		}
	}
	return charts
}

var sourceClasses = map[string]string{sourcePrefill: "prefill", sourceRAM: "ram", sourceDisk: "disk", sourcePeer: "peer", sourceRemote: "remote", sourceShared: "shared"}

// lineChart draws TTFT against prompt length on logarithmic axes. All charts have the same axes.
func (r *Report) lineChart(title string, all []Series) chart {
	decade := func(row *TTFTRow) float64 { return math.Log10(max(row.Median, 1e-3)) }
	low, high := math.Inf(1), math.Inf(-1)
	var lengths []int
	for _, row := range r.TTFT {
		low, high = min(low, math.Floor(decade(row))), max(high, math.Floor(decade(row))+1)
		lengths = appendNew(lengths, row.Tokens)
	}
	slices.Sort(lengths)
	y := func(decades float64) float64 { return scale(decades, low, high, plotBottom, plotTop) }
	x := func(tokens int) float64 {
		return scale(math.Log(float64(tokens)), math.Log(float64(lengths[0])), math.Log(float64(lengths[len(lengths)-1])), plotLeft+20, plotRight-10)
	}
	c := chart{Title: title, Height: plotBottom + 44}
	for d := low; d <= high; d++ {
		c.Rules = append(c.Rules, box{X: plotLeft, Y: y(d), Width: plotRight - plotLeft, Height: 1})
		c.Labels = append(c.Labels, label{plotLeft - 8, y(d) + 4, decadeName(int(d)), "end"})
	}
	for _, tokens := range lengths {
		c.Labels = append(c.Labels, label{x(tokens), plotBottom + 18, count(tokens), "middle"})
	}
	c.Labels = append(c.Labels, label{(plotLeft + plotRight) / 2, plotBottom + 36, "prompt tokens", "middle"})
	for _, s := range all {
		l := line{Name: s.label(), Class: sourceClasses[s.Source] + " " + s.Transport}
		for _, tokens := range lengths {
			if row := r.row(s, tokens); row != nil {
				l.Points = append(l.Points, label{X: x(tokens), Y: y(decade(row)), Text: units.Latency(row.Median)})
			}
		}
		c.Lines = append(c.Lines, l)
	}
	return c
}

func decadeName(exponent int) string {
	if exponent < 0 {
		return units.Latency(math.Pow10(exponent))
	}
	return count(int(math.Pow10(exponent))) + " s"
}

// scale maps a value from [low, high] to [from, to], in tenths. An empty range maps to the middle.
func scale(value, low, high, from, to float64) float64 {
	share := 0.5
	if high > low {
		share = (value - low) / (high - low)
	}
	return math.Round(10*(from+share*(to-from))) / 10
}

type bar struct {
	label   string
	seconds float64
	ours    bool // it is what tandem does by itself
}

func barChart(title string, bars []bar) chart {
	c := chart{Title: title, Height: barPitch*float64(len(bars)) + 4}
	var longest float64
	for _, b := range bars {
		longest = max(longest, b.seconds)
	}
	for i, b := range bars {
		drawn := box{X: barLeft, Y: barPitch*float64(i) + 4, Width: scale(b.seconds, 0, longest, 1, barRight-barLeft), Height: 16, Class: "other"}
		if b.ours {
			drawn.Class = "ours"
		}
		c.Bars = append(c.Bars, drawn)
		c.Labels = append(c.Labels, label{barLeft - 8, drawn.Y + 12, b.label, "end"}, label{barLeft + drawn.Width + 6, drawn.Y + 12, units.Latency(b.seconds), "start"})
	}
	return c
}
