//go:build corpus

package grammar

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os"
	"testing"
)

// TestCorpus is the Go half of tools/bench/schemas.py. It compiles each schema in the file
// $SCHEMAS, and writes the verdicts and random texts of its grammar to $RESULTS.
func TestCorpus(t *testing.T) {
	raw, err := os.ReadFile(os.Getenv("SCHEMAS"))
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	for line := range bytes.Lines(raw) {
		var c struct {
			Schema    json.RawMessage
			Instances []string
		}
		if err := json.Unmarshal(line, &c); err != nil {
			t.Fatal(err)
		}
		var result struct {
			Refused, RefusedRelaxed *Error
			Matches                 []bool
			Samples                 []string
		}
		if gbnf, err := FromSchema(c.Schema); err != nil {
			result.Refused = schemaError(err)
			b := NewBuilder()
			rule, err := b.RelaxedSchema(c.Schema)
			if err == nil {
				_, err = b.Grammar(rule)
			}
			if err != nil {
				result.RefusedRelaxed = schemaError(err)
			}
		} else {
			m, rng := newMatcher(t, gbnf), rand.New(rand.NewPCG(1, 2))
			for _, instance := range c.Instances {
				ok, _ := m.matches(instance)
				result.Matches = append(result.Matches, ok)
			}
			for range 10 {
				result.Samples = append(result.Samples, m.sample(rng, 1000))
			}
		}
		if err := json.NewEncoder(&out).Encode(result); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(os.Getenv("RESULTS"), out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
}
