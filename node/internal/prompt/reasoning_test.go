package prompt

import (
	"testing"

	"tandem/node/chat"
	"tandem/node/engine/enginetest"
	"tandem/node/internal/contract"
)

const opensReasoning = "{{ messages[0].content }}<think>\n"

func TestOnlyABudgetThatCanMatterIsSent(t *testing.T) {
	format, err := NewFormat(enginetest.Vocab{}, opensReasoning, nil)
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		budget, maxTokens int
		think, sent       bool
	}{
		"reachable":             {100, 200, true, true},
		"without max_tokens":    {0, 0, true, true},
		"just below max_tokens": {199, 200, true, false},
		"beyond the context":    {1000, 0, true, false},
		"unlimited":             {-1, 200, true, false},
		"thinking is off":       {100, 200, false, false},
	} {
		r := &contract.Request{Messages: []chat.Message{{Role: "user", Content: "hi"}}, MaxTokens: tc.maxTokens, Think: &tc.think, ThinkBudget: &tc.budget}
		p, err := Prepare(t.Context(), &Model{Vocab: enginetest.Vocab{}, Format: format}, 1000, r)
		if err != nil {
			t.Fatal(err)
		}
		if b := p.Sampling.ReasoningBudget; (b != nil) != tc.sent || b != nil && !b.Inside || len(p.Warnings) > 0 {
			t.Errorf("%s: %+v, warnings %q", name, b, p.Warnings)
		}
	}
}

func TestThinks(t *testing.T) {
	const plain = "{{ messages[0].content }}"
	for sources, want := range map[[2]string]bool{
		{opensReasoning, ""}:              true,
		{opensReasoning, "{{ .Prompt }}"}: true,
		{plain, "{{ .Prompt }}<think>"}:   true,
		{"", "{{ .Prompt }}<think>"}:      true,
		{plain, ""}:                       false,
		{plain, "{{ .Prompt }}"}:          false,
		{"{% if", ""}:                     false,
	} {
		if got := Thinks(sources[0], sources[1]); got != want {
			t.Errorf("%q: %v", sources, got)
		}
	}
}

// The template never shows reasoning, and turns it off with a block that one line break follows.
func TestBudgetClosesWithTheTemplatesMarkup(t *testing.T) {
	var vocab enginetest.Vocab
	format, err := NewFormat(vocab, "{% for m in messages %}{{ m.content }}{% endfor %}{% if enable_thinking is false %}<think>\n\n</think>{{ '\\n' }}{% endif %}", nil)
	if err != nil {
		t.Fatal(err)
	}
	for budget, want := range map[int]string{0: "\n\n</think>\n", 3: "\n</think>\n"} {
		r := &contract.Request{Messages: []chat.Message{{Role: "user", Content: "hi"}}, ThinkBudget: &budget}
		p, err := Prepare(t.Context(), &Model{Vocab: vocab, Format: format}, 1000, r)
		if err != nil {
			t.Fatal(err)
		}
		if got := vocab.Text(p.Sampling.ReasoningBudget.Close); got != want {
			t.Errorf("a budget of %d closes with %q, want %q", budget, got, want)
		}
	}
}
