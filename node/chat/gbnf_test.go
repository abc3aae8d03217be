package chat

import (
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"

	sampler "tandem/node/engine/llama/gbnf"
	"tandem/node/internal/gbnfparse"
)

// gbnf follows texts through a grammar with the sampler's matcher, and generates texts from
// its syntax tree.
type gbnf struct {
	compiled *sampler.Grammar
	rules    map[string]gbnfparse.Node
	shortest map[string]int
}

func parseGBNF(t testing.TB, text string) *gbnf {
	t.Helper()
	compiled, err := sampler.Compile(text)
	rules, fault := gbnfparse.Parse(text, gbnfparse.Options{MaxBytes: sampler.SourceBytesMax, MaxDepth: sampler.NestingMax, MaxRepeat: sampler.RepeatMax})
	if err != nil || fault != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	g := &gbnf{compiled: compiled, rules: map[string]gbnfparse.Node{}}
	for _, r := range rules {
		g.rules[r.Name] = r.Body
	}
	g.measure()
	return g
}

// follow reports whether a text is the beginning of one that the grammar
// describes, and whether it is one itself.
func (g *gbnf) follow(text string) (alive, whole bool) {
	s := g.compiled.Advance(g.compiled.Start(), []byte(text))
	return s != nil, s != nil && s.Complete()
}

// invent makes up a text.
func (g *gbnf) invent(rnd *rand.Rand) string {
	var b strings.Builder
	g.write(&b, rnd, gbnfparse.Ref{Name: "root"}, 0)
	return b.String()
}

func (g *gbnf) write(b *strings.Builder, rnd *rand.Rand, part gbnfparse.Node, depth int) {
	switch part := part.(type) {
	case gbnfparse.Literal:
		b.WriteString(string(part))
	case gbnfparse.Class:
		b.WriteRune(anyOf(part, rnd))
	case gbnfparse.Ref:
		g.write(b, rnd, g.rules[part.Name], depth+1)
	case []gbnfparse.Node:
		for _, p := range part {
			g.write(b, rnd, p, depth)
		}
	case gbnfparse.Group:
		way := rnd.IntN(len(part.Alternatives))
		if depth > 25 { // deep: take the way with the least behind it
			for i := range part.Alternatives {
				if g.weight(part.Alternatives[i]) < g.weight(part.Alternatives[way]) {
					way = i
				}
			}
		}
		g.write(b, rnd, part.Alternatives[way], depth)
	case gbnfparse.Repeat:
		n := part.Min
		if depth < 25 {
			most := part.Max
			if most < 0 || most > n+2 {
				most = n + 2
			}
			n += rnd.IntN(most - n + 1)
		}
		for range n {
			g.write(b, rnd, part.Of, depth)
		}
	}
}

// measure finds the length of the shortest text of each rule.
func (g *gbnf) measure() {
	g.shortest = map[string]int{}
	for changed := true; changed; {
		changed = false
		for name, body := range g.rules {
			known, ok := g.shortest[name]
			if n := g.weight(body); n < 1<<20 && (!ok || n < known) {
				g.shortest[name], changed = n, true
			}
		}
	}
}

// weight is the length of the shortest text of a part.
func (g *gbnf) weight(part gbnfparse.Node) int {
	sum := 0
	switch part := part.(type) {
	case gbnfparse.Literal:
		return utf8.RuneCountInString(string(part))
	case gbnfparse.Class:
		return 1
	case gbnfparse.Ref:
		if n, ok := g.shortest[part.Name]; ok {
			return n
		}
		return 1 << 20
	case []gbnfparse.Node:
		for _, p := range part {
			sum += g.weight(p)
		}
	case gbnfparse.Group:
		sum = 1 << 20
		for _, p := range part.Alternatives {
			sum = min(sum, g.weight(p))
		}
	case gbnfparse.Repeat:
		sum = part.Min * g.weight(part.Of)
	}
	return sum
}

// anyOf picks a character; of an inverted class, a printable ASCII one.
func anyOf(c gbnfparse.Class, rnd *rand.Rand) rune {
	for try := 0; c[len(c)-1].Hi == utf8.MaxRune && try < 1000; try++ {
		r := rune(' ' + rnd.IntN(95))
		for _, s := range c {
			if s.Lo <= r && r <= s.Hi {
				return r
			}
		}
	}
	s := c[rnd.IntN(len(c))]
	return s.Lo + rune(rnd.IntN(int(s.Hi-s.Lo)+1))
}
