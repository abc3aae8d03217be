package grammar

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tandem/node/engine/llama/gbnf"
	"tandem/node/internal/gbnfparse"
)

func argumentsGrammar(schema string, n *Notation) (string, error) {
	b := NewBuilder()
	rule, err := b.Arguments(json.RawMessage(schema), ArgumentOptions{Strict: true, Formats: true, Notation: n})
	if err != nil {
		return "", err
	}
	return b.Grammar(rule)
}

// withoutAnyOrder is a grammar as an older node reads it.
func withoutAnyOrder(source string) string {
	return strings.ReplaceAll(source, gbnfparse.AnyOrderPrefix, "# ")
}

// wideTool has n string arguments, of which every fifth is required.
func wideTool(t testing.TB, n int) (source string, members []string) {
	var properties, required []string
	for i := range n {
		name := fmt.Sprintf(`"%c_option_%d"`, 'a'+i%26, i)
		properties = append(properties, name+`:{"type":"string"}`)
		members = append(members, name+`: "some value"`)
		if i%5 == 0 {
			required = append(required, name)
		}
	}
	source, err := argumentsGrammar(`{"properties":{`+strings.Join(properties, ",")+`},"required":[`+strings.Join(required, ",")+`]}`, nil)
	if err != nil {
		t.Fatal(err)
	}
	return source, members
}

func braced(members []string) string { return "{" + strings.Join(members, ", ") + "}" }

func TestWideArguments(t *testing.T) {
	for _, n := range []int{2, 40, 500} {
		source, members := wideTool(t, n)
		if len(source) > 2000+250*n {
			t.Errorf("%d arguments take %d bytes", n, len(source))
		}
		m := newMatcher(t, source)
		older := newMatcher(t, withoutAnyOrder(source))
		reversed := slices.Clone(members)
		slices.Reverse(reversed)
		for name, tc := range map[string]struct {
			members     []string
			want, older bool
		}{
			"in order":             {members, true, true},
			"reversed":             {reversed, true, false},
			"an optional repeated": {append(slices.Clone(members), members[1]), false, false},
			"a required missing":   {members[1:], false, false},
		} {
			if got := m.final(braced(tc.members)); got != tc.want {
				t.Errorf("%d arguments, %s: got %v", n, name, got)
			}
			if got := older.final(braced(tc.members)); got != tc.older {
				t.Errorf("%d arguments, %s: an older node gets %v", n, name, got)
			}
		}
	}
}

// In any order, this union would begin in more ways than the sampler follows.
func TestLargeUnionOfArguments(t *testing.T) {
	var properties, kinds []string
	for i := range 60 {
		properties = append(properties, fmt.Sprintf(`"%d":{"const":0}`, i))
	}
	for i := range 300 {
		kinds = append(kinds, fmt.Sprintf(`{"properties":{"kind":{"const":%d},%s},"required":["kind"]}`, i, strings.Join(properties, ",")))
	}
	source, err := argumentsGrammar(`{"anyOf":[`+strings.Join(kinds, ",")+`]}`, nil)
	if err != nil {
		t.Fatal(err)
	}
	if m := newMatcher(t, source); !m.final(`{"kind":299,"7":0}`) || !m.final(`{"7":0,"kind":0}`) {
		t.Error("valid arguments are refused")
	}
}

func TestResponseFormatKeepsItsOrder(t *testing.T) {
	schema := json.RawMessage(`{"properties":{"why":{"const":1},"answer":{"const":2}},"required":["why","answer"]}`)
	b := NewBuilder()
	arguments, err := b.Arguments(schema, ArgumentOptions{})
	if err != nil {
		t.Fatal(err)
	}
	response, err := b.Schema(schema)
	if err != nil {
		t.Fatal(err)
	}
	source, err := b.Grammar(`"call" ` + arguments + " | " + response)
	if err != nil {
		t.Fatal(err)
	}
	m := newMatcher(t, source)
	if !m.final(`call{"answer":2,"why":1}`) || m.final(`{"answer":2,"why":1}`) || !m.final(`{"why":1,"answer":2}`) {
		t.Errorf("only the call may be reordered:\n%s", source)
	}
}

func shuffleMembers(rng *rand.Rand, v *value) {
	if v.kind == kindObject {
		rng.Shuffle(len(v.keys), func(i, j int) {
			v.keys[i], v.keys[j] = v.keys[j], v.keys[i]
			v.items[i], v.items[j] = v.items[j], v.items[i]
		})
	}
	for _, item := range v.items {
		shuffleMembers(rng, item)
	}
}

// Valid arguments stay accepted when their members are shuffled at every depth, and invalid
// ones are never accepted.
func TestShuffledArguments(t *testing.T) {
	reordered := 0
	for seed := range uint64(propertySchemas()) {
		a := &author{rng: rand.New(rand.NewPCG(seed, 72))}
		schema := a.objectSchema(3)
		source, err := argumentsGrammar(schema, nil)
		if err != nil {
			continue
		}
		a.root = decode(t, schema)
		m := newMatcher(t, source)
		older := newMatcher(t, withoutAnyOrder(source))
		r := reference{root: a.root}
		for range 20 {
			v := a.instance(a.root, 3)
			text := string(v.appendJSON(nil))
			shuffleMembers(a.rng, v)
			shuffled := string(v.appendJSON(nil))
			if older.final(text) && !(m.final(text) && m.final(shuffled)) {
				t.Fatalf("seed %d: schema %s\nrefuses %s or %s", seed, schema, text, shuffled)
			}
			if m.final(shuffled) && !older.final(shuffled) {
				reordered++
			}
			for _, text := range []string{shuffled, a.mutate(shuffled)} {
				if w, err := parseValue(json.RawMessage(text)); err == nil && m.final(text) && !r.valid(a.root, w) {
					t.Fatalf("seed %d: schema %s\naccepts %s", seed, schema, text)
				}
			}
		}
	}
	if reordered < propertySchemas()/4 {
		t.Errorf("only %d instances were out of order", reordered)
	}
}

// BenchmarkWideArguments compiles the grammar of a tool with 40 arguments, and matches a call with all of them.
func BenchmarkWideArguments(b *testing.B) {
	source, members := wideTool(b, 40)
	call := []byte(braced(members))
	for name, source := range map[string]string{"any order": source, "ordered": withoutAnyOrder(source)} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				g, err := gbnf.Compile(source)
				if err != nil || g.Advance(g.Start(), call) == nil {
					b.Fatalf("the call is refused: %v", err)
				}
			}
		})
	}
}
