package chat

import (
	"strings"
	"testing"
)

const callsAsText = "testdata/histories/calls-as-text.jinja"

func TestSwitchInSystemPrompt(t *testing.T) {
	tpl := parseFile(t, callsAsText)
	for system, shown := range map[string]string{"Be brief. /no_think": "Be brief.", "/no_think Be brief.": "Be brief.", "/no_think": ""} {
		p := mustRender(t, tpl, Input{Messages: []Message{{Role: "system", Content: system}, user("Hi")}, AddGenerationPrompt: true})
		want := "<|im_start|>system\n" + shown + "<|im_end|>\n<|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\n<think>\n\n</think>\n"
		if p.Text() != want || len(p.Warnings) > 0 {
			t.Errorf("%q: got %q, warnings %q", system, p.Text(), p.Warnings)
		}
	}
}

func TestSkippedSystemPromptIsStillRepaired(t *testing.T) {
	tpl, err := Parse("{% for m in messages if m.role != 'system' or messages | length < 3 %}[{{ m.content }}]{% endfor %}", Options{})
	if err != nil {
		t.Fatal(err)
	}
	p := mustRender(t, tpl, Input{Messages: []Message{{Role: "system", Content: "Be brief."}, user("a"), {Role: "assistant", Content: "b"}, user("c")}})
	if !strings.HasPrefix(p.Text(), "[Be brief.\n\na]") || len(p.Warnings) != 1 {
		t.Errorf("got %q, warnings %q", p.Text(), p.Warnings)
	}
}
