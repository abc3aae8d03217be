package prompt

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"tandem/node/chat"
	"tandem/node/engine/enginetest"
	"tandem/node/internal/contract"
)

const shownSchema = `{"properties":{"summary":{"type":"string"}}}`

// prepareChat returns the text of a request's prompt, and its warnings.
func prepareChat(t *testing.T, limit int, r contract.Request) (text, warnings string) {
	t.Helper()
	template, err := chat.Parse("{% for m in messages %}[{{ m.role }}]{{ m.content }}{% endfor %}{% if add_generation_prompt %}[assistant]{% endif %}", chat.Options{})
	if err != nil {
		t.Fatal(err)
	}
	before := slices.Clone(r.Messages)
	p, err := Prepare(t.Context(), &Model{Vocab: enginetest.Vocab{}, Format: &Format{plain: template, tools: template}}, limit, &r)
	if err != nil {
		t.Fatal(err)
	}
	if p.Sampling.Grammar == "" {
		t.Error("the format is not enforced")
	}
	if !slices.EqualFunc(before, r.Messages, func(a, b chat.Message) bool { return a.Content == b.Content }) {
		t.Errorf("the request's messages were changed: %+v", r.Messages)
	}
	return enginetest.Vocab{}.Text(p.Prompts[0]), strings.Join(p.Warnings, "; ")
}

func TestAgentStepsExtendTheirPrompt(t *testing.T) {
	messages := []chat.Message{
		{Role: "system", Content: "Be brief."},
		{Role: "user", Content: "Weather?"},
		{Role: "assistant", ToolCalls: []chat.ToolCall{{ID: "1", Name: "weather", Arguments: "{}"}}},
		{Role: "tool", ToolCallID: "1", Content: "21 C"},
		{Role: "assistant", Content: `{"summary": "21 C"}`},
		{Role: "user", Content: "Tomorrow?"},
	}
	for shown, format := range map[string]contract.Format{shownSchema: {Schema: json.RawMessage(shownSchema)}, "as a JSON object": {JSON: true}} {
		for first := range 2 { // with and without a system prompt
			previous := ""
			for _, end := range []int{2, 4, 6} {
				text, _ := prepareChat(t, 2000, contract.Request{Messages: messages[first:end], Tools: []chat.Tool{{Name: "weather"}}, Format: format})
				if strings.Count(text, shown) != 1 || strings.Count(text, "[system]") != 1 || !strings.HasPrefix(text, previous) {
					t.Errorf("%q\nfollows %q", text, previous)
				}
				previous = text
			}
		}
	}
}

func TestSchemaWithoutTools(t *testing.T) {
	const instruction = "\n\nGive your final answer as JSON of this schema: " + shownSchema
	huge := `{"description":"` + strings.Repeat("x", maxShownSchemaBytes) + `"}`
	for name, tc := range map[string]struct {
		question, schema string
		limit            int
		truncate         bool
		added, warning   string
	}{
		"after the question":   {question: "Why?", schema: strings.ReplaceAll(shownSchema, ":", " : "), limit: 500, added: instruction},
		"quoted by the client": {question: "Use " + strings.ReplaceAll(shownSchema, ":", ":\n "), schema: shownSchema, limit: 500},
		"too large":            {question: "Why?", schema: huge, limit: 50_000, warning: "the limit is 16384"},
		"no space":             {question: "Why?", schema: shownSchema, limit: 100, warning: "does not fit"},
		"no turn is dropped":   {question: "Why?", schema: shownSchema, limit: 140, truncate: true, warning: "does not fit"},
	} {
		messages := []chat.Message{{Role: "user", Content: "A long document."}, {Role: "assistant", Content: "Read."}, {Role: "user", Content: tc.question}}
		text, warnings := prepareChat(t, tc.limit, contract.Request{Messages: messages, Truncate: tc.truncate, Format: contract.Format{Schema: json.RawMessage(tc.schema)}})
		if want := "[user]A long document.[assistant]Read.[user]" + tc.question + tc.added + "[assistant]"; !strings.HasSuffix(text, want) {
			t.Errorf("%s: got %q, want %q", name, text, want)
		}
		if !strings.Contains(warnings, tc.warning) || tc.warning == "" && warnings != "" {
			t.Errorf("%s: warnings %q", name, warnings)
		}
	}
}

func TestOnlyAToolResultFallsBackToTheAnswer(t *testing.T) {
	template, err := chat.Parse("{% for m in messages %}[{{ m.role }}]{{ m.content }}{% endfor %}", chat.Options{})
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		role, choice string
		want         bool
	}{{"tool", "auto", true}, {"user", "auto", false}, {"tool", "required", false}} {
		r := contract.Request{Messages: []chat.Message{{Role: tc.role}}, Tools: []chat.Tool{{Name: "order"}},
			ToolChoice: chat.ToolChoice{Mode: tc.choice}, Format: contract.Format{Schema: []byte(shownSchema)}}
		var p Plan
		if err := constrain(template, &r, &p); err != nil {
			t.Fatal(err)
		}
		if fallback := p.Sampling.Fallback; strings.Contains(fallback, "summary") != tc.want || strings.Contains(fallback, "order") {
			t.Errorf("%+v: the fallback is %q", tc, fallback)
		}
	}
}
