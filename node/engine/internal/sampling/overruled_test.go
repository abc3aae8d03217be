package sampling

import (
	"math"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func TestOverruled(t *testing.T) {
	var vocab enginetest.Vocab
	m, err := New(vocab, 64)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for _, tc := range []struct {
		grammar     string
		favorite    engine.Token
		probability float64
		want        bool
	}{
		{`root ::= "b"`, 'a', 0.91, true},
		{`root ::= "b"`, 'a', 0.89, false},
		{`root ::= "b"`, enginetest.EOS, 0.99, true},
		{`root ::= [ab]`, 'a', 0.99, false},
		{"", 'a', 0.99, false},
	} {
		logits := make([]float32, vocab.Size())
		logits[tc.favorite] = 50 + float32(math.Log(tc.probability))
		logits['b'] = 50 + float32(math.Log(1-tc.probability))
		p := engine.Greedy()
		p.Grammar = tc.grammar
		s, err := m.NewSampler(p, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		if out, err := m.Sample(logits, s, 1); err != nil || out.Overruled != tc.want {
			t.Errorf("%+v: got %+v, %v", tc, out, err)
		}
		s.Close()
	}
}

// "<" begins a call, and "{" an answer. The model would rather write prose.
func TestImprobableReplacementStaysInTheFallback(t *testing.T) {
	var vocab enginetest.Vocab
	m, err := New(vocab, 64)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for _, tc := range []struct {
		name, fallback string
		generated      []engine.Token
		call           float64
		want           engine.Token
	}{
		{"improbable call", `root ::= " "? "{"`, nil, 0.05, '{'},
		{"after a common beginning", `root ::= " "? "{"`, []engine.Token{' '}, 0.05, '{'},
		{"plausible call", `root ::= " "? "{"`, nil, 0.2, '<'},
		{"the model's own call", `root ::= " "? "{"`, nil, 0.9, '<'},
		{"inside a call", `root ::= " "? "{"`, []engine.Token{'<'}, 0.05, '<'},
		{"no fallback", "", nil, 0.05, '<'},
	} {
		logits := make([]float32, vocab.Size())
		logits['T'] = 50 + float32(math.Log(1-tc.call))
		logits['<'] = 50 + float32(math.Log(tc.call))
		logits['{'] = 30
		p := engine.Greedy()
		p.Grammar = `root ::= " "? ("<"+ | "{")`
		p.Fallback = tc.fallback
		s, err := m.NewSampler(p, nil, tc.generated)
		if err != nil {
			t.Fatal(err)
		}
		if out, err := m.Sample(logits, s, 1); err != nil || out.Token != tc.want {
			t.Errorf("%s: got %q, %v", tc.name, out.Token, err)
		}
		s.Close()
	}
}
