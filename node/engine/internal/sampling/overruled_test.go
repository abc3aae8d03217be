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
