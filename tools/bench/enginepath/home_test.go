package enginepath

import (
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

var (
	homeNames    = flag.String("homes", "", "homes to measure, with commas: names, seeds of generated homes such as 7 or 1-40, named, or all; without it, a small example is checked")
	policyNames  = flag.String("policies", "all", "policies to compare, with commas, or all")
	seedList     = flag.String("seeds", "41-45", "seeds of the work in named homes, such as 1,2 or 1-5; tune on others than 41 to 50")
	showRequests = flag.Bool("requests", false, "print each generated home, and each request with its node and the reason")
	keptFile     = flag.String("keep", "", "a file that keeps the runs of the simple policies, which do not depend on the router")
)

const (
	release = "0.7.0"
	// publishedHomes are the seeds of the generated homes in the manual. Do not tune on them.
	publishedHomes = "1001-1040"
)

// releaseRuns are lines that this benchmark has printed for the release.
//
//go:embed testdata/release.txt
var releaseRuns string

// TestHomes prints a line for each run, and then the tables.
func TestHomes(t *testing.T) {
	if *homeNames == "" {
		checkExampleHome(t)
		return
	}
	named, generated := selectHomes(t)
	policies := selectPolicies(t)
	seeds := parseSeeds(t, "seeds", *seedList)
	r := recordedResults(t)
	for _, h := range named {
		for _, seed := range seeds {
			r.measure(t, h, seed, policies)
		}
	}
	for _, h := range generated {
		r.measure(t, h, 0, policies)
	}
	columns := slices.Concat([]string{bound, release, byTandem, byDynamo}, simplePolicies)
	r.printNamed(t, named, seeds, columns)
	r.printGenerated(t, generated, columns)
}

func selectHomes(t *testing.T) (named, generated []home) {
	list := *homeNames
	if list == "all" {
		list = "named," + publishedHomes
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.IndexFunc(homes, func(h home) bool { return h.name == name })
		switch {
		case i >= 0:
			named = append(named, homes[i])
		case name == "named":
			named = append(named, homes...)
		case strings.Trim(name, "0123456789-") == "":
			for _, seed := range parseSeeds(t, "homes", name) {
				generated = append(generated, generateHome(seed))
			}
		default:
			t.Fatalf("-homes has %q; use all, named, seeds such as 1-40, or some of %s", name, strings.Join(namesOf(homes), ","))
		}
	}
	return named, generated
}

func selectPolicies(t *testing.T) []string {
	known := append([]string{byTandem, byDynamo}, simplePolicies...)
	if *policyNames == "all" {
		return known
	}
	names := strings.Split(*policyNames, ",")
	for _, name := range names {
		if !slices.Contains(known, name) {
			t.Fatalf("-policies has %q; use all, or some of %s", name, strings.Join(known, ","))
		}
	}
	return names
}

func parseSeeds(t *testing.T, flagName, list string) (seeds []int) {
	const rangeMax = 10_000
	for text := range strings.SplitSeq(list, ",") {
		from, to, isRange := strings.Cut(text, "-")
		if !isRange {
			to = from
		}
		first, firstErr := strconv.Atoi(from)
		last, lastErr := strconv.Atoi(to)
		if firstErr != nil || lastErr != nil || last < first || last-first >= rangeMax {
			t.Fatalf("-%s has %q; use whole numbers or ranges of up to %d, such as 1,2,5-9", flagName, text, rangeMax)
		}
		for i := range last - first + 1 {
			seeds = append(seeds, first+i)
		}
	}
	return seeds
}

// recordedResults has the release's own routing as a policy, and the runs of -keep.
func recordedResults(t *testing.T) results {
	r := results{}
	for key, seconds := range parseRuns(t, "testdata/release.txt", releaseRuns) {
		if key.policy == byTandem {
			r[runKey{key.home, release, key.seed}] = seconds
		}
	}
	kept, err := os.ReadFile(*keptFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	for key, seconds := range parseRuns(t, *keptFile, string(kept)) {
		r[key] = seconds
	}
	return r
}

func parseRuns(t *testing.T, file, text string) results {
	r := results{}
	for line := range strings.Lines(text) {
		var key runKey
		var seconds float64
		if _, err := fmt.Sscanf(line, "%s %s seed %d: %f s", &key.home, &key.policy, &key.seed, &seconds); err != nil {
			t.Fatalf("%s has the line %q: %v", file, line, err)
		}
		r[key] = seconds
	}
	return r
}

// measure runs the policies of which r has no result yet. The work of a generated home has no seed of its own.
func (r results) measure(t *testing.T, h home, seed int, policies []string) {
	people := h.people(newWorkload(seed))
	r[runKey{h.name, bound, seed}] = h.lowerBound(people)
	if *showRequests && h.models != nil {
		fmt.Printf("home %s:\n%s", h.name, h.describe(people))
	}
	var onlyWay *outcome
	for _, policy := range policies {
		key, isSimple := runKey{h.name, policy, seed}, slices.Contains(simplePolicies, policy)
		var o outcome
		switch {
		case r[key] > 0:
			continue
		case isSimple && onlyWay != nil:
			o = *onlyWay
		case !t.Run(fmt.Sprint(h.name, "/", policy, "/", seed), func(t *testing.T) { o = h.run(t, people, policy) }):
			continue
		}
		if isSimple && !h.withDefaults().hasChoice() {
			onlyWay = &o
		}
		r[key] = o.seconds
		line := fmt.Sprintf("%s %s seed %d: %.1f s, requests by machine %v\n", h.name, policy, seed, o.seconds, o.requests)
		fmt.Print(line)
		if isSimple && *keptFile != "" {
			keep(t, line)
		}
	}
}

func keep(t *testing.T, line string) {
	file, err := os.OpenFile(*keptFile, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	_, err = file.WriteString(line)
	if err = errors.Join(err, file.Close()); err != nil {
		t.Fatal(err)
	}
}

// checkExampleHome compares a run with its bound. One agent on one machine loses only the chat
// template's tokens, and the steps in which they are computed.
func checkExampleHome(t *testing.T) {
	h := home{machines: []machineSpec{free3090}}
	people := []agent{{name: "a", system: chatPrompt, turns: []turn{{added: 6000, output: 40}, {pause: time.Second, added: 1000, output: 40}}}}
	bound := h.lowerBound(people)
	if got := h.run(t, people, byTandem); got.seconds < bound || got.seconds > 1.05*bound || !slices.Equal(got.requests, []int{2}) {
		t.Errorf("the run gave %+v, want two requests in 1 to 1.05 times %.2f s", got, bound)
	}
	recordedResults(t) // which checks the file
}
