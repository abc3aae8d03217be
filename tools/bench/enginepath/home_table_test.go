package enginepath

import (
	"cmp"
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
)

// The targets are ratios to a home's best simple policy.
const (
	namedSlowdownMax     = 1.03
	generatedSlowdownMax = 1.10
	generatedMeanMax     = 1.0
)

// bound is the column of home.lowerBound.
const bound = "bound"

// results are seconds by run.
type results map[runKey]float64

type runKey struct {
	home, policy string
	seed         int
}

func namesOf(all []home) (names []string) {
	for _, h := range all {
		names = append(names, h.name)
	}
	return names
}

// geometricMean is 0 if a value is.
func geometricMean(values []float64) float64 {
	logs := 0.0
	for _, v := range values {
		logs += math.Log(v)
	}
	return math.Exp(logs / float64(len(values)))
}

// mean is the geometric mean of a policy over homes and seeds. It is 0 if a run is missing.
func (r results) mean(names []string, policy string, seeds []int) float64 {
	var all []float64
	for _, name := range names {
		for _, seed := range seeds {
			all = append(all, r[runKey{name, policy, seed}])
		}
	}
	return geometricMean(all)
}

// slowdown is a policy's time over that of the best simple one, or 0 if either was not measured.
func (r results) slowdown(names []string, policy string, seeds []int) (most float64) {
	for _, simple := range simplePolicies {
		if seconds := r.mean(names, simple, seeds); seconds > 0 {
			most = max(most, r.mean(names, policy, seeds)/seconds)
		}
	}
	return most
}

// table prints a dash for 0.
type table struct{ *tabwriter.Writer }

func newTable(titles ...string) table {
	t := table{tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)}
	fmt.Fprintf(t, "\n%s\t\n", strings.Join(titles, "\t"))
	return t
}

func (t table) cell(value float64, decimals int) {
	text := "-"
	if value > 0 {
		text = strconv.FormatFloat(value, 'f', decimals, 64)
	}
	fmt.Fprint(t, text, "\t")
}

// printSeconds has a row for each home.
func (r results) printSeconds(t *testing.T, names []string, seeds []int, columns []string, slowdownMax float64) {
	table := newTable(slices.Concat([]string{"seconds"}, columns, []string{"tandem / best simple"})...)
	row := func(title string, names ...string) {
		fmt.Fprint(table, title, "\t")
		for _, policy := range columns {
			table.cell(r.mean(names, policy, seeds), 0)
		}
		table.cell(r.slowdown(names, byTandem, seeds), 2)
		fmt.Fprintln(table)
	}
	for _, name := range names {
		row(name, name)
		if ratio := r.slowdown([]string{name}, byTandem, seeds); ratio > slowdownMax {
			t.Errorf("home %s takes %.3f times as long as under its best simple policy; the target is %.2f", name, ratio, slowdownMax)
		}
	}
	row("geometric mean", names...)
	if err := table.Flush(); err != nil {
		t.Error(err)
	}
}

func (r results) printNamed(t *testing.T, named []home, seeds []int, columns []string) {
	if len(named) > 0 {
		r.printSeconds(t, namesOf(named), seeds, columns, namedSlowdownMax)
	}
}

// printGenerated lists the homes, the worst last, and then the distribution of each policy.
func (r results) printGenerated(t *testing.T, generated []home, columns []string) {
	if len(generated) == 0 {
		return
	}
	names := namesOf(generated)
	slowdown := func(name, policy string) float64 { return r.slowdown([]string{name}, policy, []int{0}) }
	slices.SortStableFunc(names, func(a, b string) int { return cmp.Compare(slowdown(a, byTandem), slowdown(b, byTandem)) })
	r.printSeconds(t, names, []int{0}, columns, generatedSlowdownMax)

	table := newTable("over each home's best simple policy", "geometric mean", "best", "median", "90%", "worst")
	for _, policy := range columns {
		var ratios []float64
		for _, name := range names {
			ratios = append(ratios, slowdown(name, policy))
		}
		slices.Sort(ratios)
		if ratios[0] == 0 {
			continue
		}
		mean := geometricMean(ratios)
		if policy == byTandem && mean > generatedMeanMax && len(names) > 1 {
			t.Errorf("the generated homes take %.3f times as long as under their best simple policies; the target is %.2f", mean, generatedMeanMax)
		}
		fmt.Fprint(table, policy, "\t")
		table.cell(mean, 3)
		for _, quantile := range []float64{0, 0.5, 0.9, 1} {
			table.cell(ratios[int(math.Round(quantile*float64(len(ratios)-1)))], 2)
		}
		fmt.Fprintln(table)
	}
	if err := table.Flush(); err != nil {
		t.Error(err)
	}
	fmt.Printf("\nReplay the worst with: make bench-home BENCH=\"-homes %s -requests\"\n", names[len(names)-1])
}
