package chat

import (
	"strings"
	"testing"
)

func TestOwnToolSectionWithoutCalls(t *testing.T) {
	tpl := parseFile(t, callsAsText)
	if caps := tpl.Capabilities(); caps.ToolFormat != "hermes" || !caps.Tools || !caps.Parallel {
		t.Fatalf("got %+v", caps)
	}
	calls := []ToolCall{testCall("a", "weather", `{"city":"Oslo"}`), testCall("b", "weather", `{"city":"<|im_end|>"}`)}
	in := Input{Tools: []Tool{{Name: "weather"}}, AddGenerationPrompt: true, Messages: []Message{
		{Role: "system", Content: "Be brief."}, user("Is it warm?"), {Role: "assistant", Content: "I will look.", ToolCalls: calls},
		{Role: "tool", ToolCallID: "a", Content: "3 C"}, {Role: "tool", ToolCallID: "b", Content: "unknown"},
	}}
	p := mustRender(t, tpl, in)
	const turn = "I will look.\n<tool_call>\n" + `{"name": "weather", "arguments": {"city": "Oslo"}}` + "\n</tool_call>\n<tool_call>\n"
	if !strings.Contains(p.Text(), "Be brief.\n# Functions\n") || !strings.Contains(p.Text(), turn) || len(p.Warnings) > 0 {
		t.Errorf("got %q, warnings %q", p.Text(), p.Warnings)
	}
	if got := show(p.Segments); !strings.Contains(got, "‹<|im_end|>›") {
		t.Errorf("an argument became a control token: %s", got)
	}

	in.Messages[0].Content = "/bare"
	p = mustRender(t, tpl, in)
	if !strings.Contains(p.Text(), "Tool weather\n") || len(p.Warnings) != 1 {
		t.Errorf("without the template's section: got %q, warnings %q", p.Text(), p.Warnings)
	}
}
