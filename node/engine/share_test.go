package engine

import (
	"slices"
	"strings"
	"testing"

	"tandem/internal/fair"
)

// promptsOf returns sequences that have so many tokens to prefill, named a, b, c and so on.
func promptsOf(lengths ...int) (prompts []*Sequence) {
	for i, n := range lengths {
		s := &Sequence{tokens: make([]Token, n), prompt: n, entry: &entry{}}
		s.label = string(rune('a' + i))
		prompts = append(prompts, s)
	}
	return prompts
}

// stepsOf returns the names of the prompts in each step, with a budget of 100 tokens.
func stepsOf(prompts []*Sequence) string {
	var e Engine
	var steps []string
	for len(prompts) > 0 {
		e.work = nil
		e.share(slices.Clone(prompts), 100)
		step := ""
		for _, w := range e.work {
			step += w.s.label
			w.s.computed += w.n
		}
		steps = append(steps, step)
		prompts = slices.DeleteFunc(prompts, func(s *Sequence) bool { return s.pending() == 0 })
	}
	return strings.Join(steps, " ")
}

func TestPromptsGetWholeSteps(t *testing.T) {
	for name, c := range map[string]struct {
		lengths []int
		want    string
	}{
		"equal ones run in order":             {[]int{300, 300, 300}, "a a a b b b c c c"},
		"a short one gets every second step":  {[]int{800, 200, 200}, "b a b a c a c a a a a a"},
		"a remnant starts no longer prompt":   {[]int{90, 1000, 5, 95}, "ca d b b b b b b b b b b"},
		"short ones cannot starve a long one": {[]int{300, 50, 50, 50, 50, 50, 50}, "bc a de a fg a"},
	} {
		if got := stepsOf(promptsOf(c.lengths...)); got != c.want {
			t.Errorf("%s: steps %q, want %q", name, got, c.want)
		}
	}
}

func TestClientsTakeTurnsAtPrefill(t *testing.T) {
	for client, want := range map[fair.Client]string{{Tenant: "other"}: "a b a b a b", {Priority: fair.High}: "b b b b b b b b a"} {
		prompts := promptsOf(900, 900)
		prompts[1].turn.Client = client
		if got := stepsOf(prompts); !strings.HasPrefix(got, want) {
			t.Errorf("b is of %+v: steps %q, want %q first", client, got, want)
		}
	}
}
