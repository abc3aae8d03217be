package prompt

import (
	"regexp"
	"slices"
	"testing"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// A client's grammar is for the answer: a model whose prompt opens thoughts has them
// first.
func TestGrammarOfClientsWaitsForThoughts(t *testing.T) {
	template, err := chat.Parse("{{ messages[0].content }}<think>\n", chat.Options{})
	if err != nil {
		t.Fatal(err)
	}
	r := &api.Request{Messages: []chat.Message{{Role: "user", Content: "Is it so?"}}, Format: api.Format{Grammar: `root ::= "yes" | "no"`}}
	for _, open := range []bool{true, false} {
		p := &Plan{thinkOpen: open}
		if err := constrain(template, r, p); err != nil {
			t.Fatal(err)
		}
		wakes := len(p.Sampling.Triggers) == 0
		if open && !wakes {
			wake := regexp.MustCompile(p.Sampling.Triggers[0])
			if wake.MatchString("Hm.\n") || !wake.MatchString("Hm.\n</think>") || !wake.MatchString("Hm.\n</think>\n\n") {
				t.Errorf("the grammar wakes on %s", wake)
			}
		}
		if wakes == open {
			t.Errorf("thoughts are open: %v, the grammar holds from the first token: %v", open, wakes)
		}
	}
}

// beginning is a vocabulary whose model wants a BOS token, or does not.
type beginning struct {
	enginetest.Vocab
	wanted bool
}

func (v beginning) AddBOS() bool { return v.wanted }

// A text to be filled in begins as any other text does.
func TestInfillBeginsWithBOS(t *testing.T) {
	for _, wanted := range []bool{true, false} {
		p := &Plan{}
		if err := tokenizePrompts(beginning{wanted: wanted}, []api.Prompt{{Text: "a", Suffix: "b"}}, p); err != nil {
			t.Fatal(err)
		}
		want := []engine.Token{enginetest.FimPrefix, 'a', enginetest.FimSuffix, 'b', enginetest.FimMiddle}
		if wanted {
			want = append([]engine.Token{enginetest.BOS}, want...)
		}
		if !slices.Equal(p.Prompts[0], want) {
			t.Errorf("a BOS token is wanted: %v, the prompt is %v, want %v", wanted, p.Prompts[0], want)
		}
	}
}

func TestToolStepEndsWithAToolResult(t *testing.T) {
	template, err := chat.Parse("{% for m in messages %}{{ m.content }}{% endfor %}", chat.Options{})
	if err != nil {
		t.Fatal(err)
	}
	model := &Model{Vocab: enginetest.Vocab{}, Format: &Format{plain: template, tools: template}}
	messages := []chat.Message{{Role: "user", Content: "a"}, {Role: "assistant", Content: "b"}, {Role: "tool", Content: "c"}, {Role: "user", Content: "d"}}
	for n, want := range map[int]bool{1: false, 3: true, 4: false} {
		if p, err := Prepare(t.Context(), model, 500, &api.Request{Messages: messages[:n]}); err != nil || p.ToolStep != want {
			t.Errorf("%d messages: %+v, %v", n, p, err)
		}
	}
}
