package sampling

import (
	"errors"
	"math"
	"testing"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

func TestOneLogitThatIsNotFiniteFailsTheDraw(t *testing.T) {
	var vocab enginetest.Vocab
	m, err := New(vocab, 64)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	s, err := m.NewSampler(engine.Greedy(), nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for value, want := range map[float64]error{math.NaN(): engine.ErrNotFinite, math.Inf(1): engine.ErrNotFinite, math.Inf(-1): nil} {
		for token := range vocab.Size() {
			logits := make([]float32, vocab.Size())
			logits[token] = float32(value)
			if _, err := m.Sample(logits, s, 1); !errors.Is(err, want) {
				t.Fatalf("%v for token %d: %v, want %v", value, token, err, want)
			}
		}
	}
}
