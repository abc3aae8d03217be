package calc

import (
	"errors"
	"strings"
	"testing"
)

func TestTheVerdictCountsCards(t *testing.T) {
	for card, want := range map[int64]string{24 << 30: "it fits on the GPU", 16 << 30: "it fits, partly on the GPU", 2 << 30: "it does not fit"} {
		m := config(t, "qwen3-32b")
		m.WeightBytes = 18 << 30
		r, err := Answer(m, Question{KVType: "f16", MicroBatch: 512, Memory: []int64{12 << 30}, Cards: []int64{card}})
		if err != nil {
			t.Fatal(err)
		}
		if r.Memory.Verdict != want || r.Splits[0].Data.Possible != strings.HasPrefix(want, "it fits") {
			t.Errorf("with a card of %d GiB: %+v, %+v", card>>30, r.Memory, r.Splits[0])
		}
	}
}

func TestCards(t *testing.T) {
	ask := func(model string, weights int64, cards ...int64) (*Report, error) {
		m := config(t, model)
		m.WeightBytes = weights
		return Answer(m, Question{KVType: "f16", MicroBatch: 512, Memory: []int64{64 << 30}, Cards: cards})
	}
	for _, c := range []struct {
		model  string
		cards  []int64
		layout string
		gain   float64
	}{
		{"qwen3-32b", []int64{24 << 30}, "all 65 layers on GPU0;", 1},
		{"qwen3-32b", []int64{24 << 30, 24 << 30}, "all 65 layers on GPU0 and GPU1", 2},
		{"qwen3-32b", []int64{8 << 30, 8 << 30}, " of 65 layers", 1},
		{"mixtral-8x7b", []int64{12 << 30}, "experts of", 1},
	} {
		r, err := ask(c.model, 18<<30, c.cards...)
		if err != nil {
			t.Fatal(err)
		}
		if got := r.Cards; !strings.Contains(got.Layout, c.layout) || got.PrefillGain > 1.01*c.gain || got.PrefillGain < 0.9*c.gain {
			t.Errorf("%s on %v: %+v", c.model, c.cards, got)
		}
	}
	for weights, card := range map[int64]int64{18 << 30: 0, 0: 24 << 30} {
		var field *FieldError
		if _, err := ask("qwen3-32b", weights, card); !errors.As(err, &field) || field.Field != "card" {
			t.Errorf("%d bytes of weights on a card of %d: %v", weights, card, err)
		}
	}
}
