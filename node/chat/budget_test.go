package chat

import (
	"math/rand/v2"
	"testing"
)

func TestReasoningMarkupHasTheTemplatesSpacing(t *testing.T) {
	shown := func(block string) string {
		return "{% for m in messages %}[{{ m.role }}]{% if m.reasoning_content %}{{ " + block + " }}{% endif %}{{ m.content }}{% endfor %}" +
			"{% if add_generation_prompt %}[assistant]{% endif %}"
	}
	const asked = "{% for m in messages %}{{ m.content }}{% endfor %}"
	for source, want := range map[string][2]string{
		shown(`'<think>\n' ~ m.reasoning_content ~ '\n</think>\n\n'`):               {"\n</think>\n\n", "\n\n</think>\n\n"},
		shown(`'<think>' ~ m.reasoning_content ~ '</think>'`):                       {"</think>", "</think>"},
		asked + `{{ '<think>\n\n</think>\n' if enable_thinking is false else '' }}`: {"\n</think>\n", "\n\n</think>\n"},
		asked + `{{ '<think></think>' if enable_thinking is false else '' }}`:       {"</think>", "</think>"},
		asked: {"\n</think>\n\n", "\n\n</think>\n\n"},
	} {
		tpl, err := Parse(source, Options{})
		if err != nil {
			t.Fatal(err)
		}
		if m := tpl.ReasoningMarkup(); m.Close != want[0] || m.Empty != want[1] {
			t.Errorf("%s: closes with %q, and without reasoning with %q, want %q", source, m.Close, m.Empty, want)
		}
	}
}

func TestRepeatedEndTagIsNoContent(t *testing.T) {
	tpl := family(t, "qwen")
	rnd := rand.New(rand.NewPCG(1, 2))
	for response, want := range map[string]string{
		"<think>\n</think>\n\n</think>\nYes.":   `says "Yes."`,
		"<think>a</think></think>":              `thinks "a"`,
		"<think>a</think>It ends with </think>": `thinks "a" says "It ends with </think>"`,
		"<think>a</think></thin":                `thinks "a" says "</thin"`,
	} {
		for range 20 {
			if got := read(tpl, ToolChoice{}, true, false, rnd, response).String(); got != want {
				t.Fatalf("%q: %s, want %s", response, got, want)
			}
		}
	}
}
