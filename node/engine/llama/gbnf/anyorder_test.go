package gbnf

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

const anyOrderGrammar = `root ::= "{" list "}"
list ::= "plain"
#any-order list ::= ("<") (",") ("a") ("b" root?)? ("c") ([0-9])*
`

func TestAnyOrder(t *testing.T) {
	g := compile(t, anyOrderGrammar)
	for text, want := range map[string]bool{
		"{<a,<c}":              true,
		"{<1,<c,<1,<b,<a}":     true,
		"{<a,<b{<c,<b,<a},<c}": true,
		"{<a,<b{<c,<a}}":       false, // the inner list's c is not the outer one's
		"{<a,<b{<c,<a},<c,<b}": false,
		"{<a,<c,<a}":           false,
		"{<a,<b}":              false,
		"{<a,<c,}":             false,
		"{}":                   false,
		"{plain}":              false,
	} {
		if got := matches(g, text); got != want {
			t.Errorf("%s: got %v", text, got)
		}
	}
}

// Every prefix that the grammar accepts can be completed, and only valid lists are complete.
func TestAnyOrderIsExact(t *testing.T) {
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 72))
		size := 1 + rnd.IntN(20)
		src := "root ::= \"plain\"\n#any-order root ::= (\"\") (\",\")"
		var missing []int
		for i := range size {
			src += fmt.Sprintf(` ("%d;")`, i)
			if rnd.IntN(2) == 0 {
				src += "?"
			} else {
				missing = append(missing, i)
			}
		}
		g := compile(t, src)
		s := g.Start()
		order := rnd.Perm(size)
		for n, member := range order {
			for _, earlier := range order[:n] {
				if g.Advance(s, fmt.Appendf(nil, "%d;", earlier)) != nil {
					t.Fatalf("seed %d: %d is accepted twice", seed, earlier)
				}
			}
			s = g.Advance(s, fmt.Appendf(nil, "%d;", member))
			missing = slices.DeleteFunc(missing, func(i int) bool { return i == member })
			if s == nil || s.Complete() != (len(missing) == 0) || s.Final() != (n == size-1) {
				t.Fatalf("seed %d: after %v, with %v missing: %+v", seed, order[:n+1], missing, s)
			}
			if !s.Final() {
				s = g.Advance(s, []byte(","))
			}
		}
	}
}

func TestInvalidAnyOrderIsAComment(t *testing.T) {
	for _, comment := range []string{
		`is what I would like`,
		`root ::= ("") (",")`,
		`root ::= ("") (",") ("a")+`,
		`root ::= ("") (",") ("a") | "b"`,
		`root ::= ("") (",") (undefined)`,
		`root ::= ("") (",") (root)`,
		`other ::= ("") (",") ("a")`,
		`root ::= ("") (",")` + strings.Repeat(` ("a")?`, membersMax+1),
	} {
		if g := compile(t, "root ::= \"plain\"\n#any-order "+comment); !matches(g, "plain") {
			t.Errorf("%.60s replaces the rule", comment)
		}
	}
}
