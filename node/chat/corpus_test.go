//go:build corpus

package chat

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The templates come without vocabularies, so these patterns stand in for them.
var (
	controlTokens = regexp.MustCompile(`<[|｜][^<>\s']+[|｜]>|<\|\w+>|<\w+\|>|\]<\]minimax\[>\[`)
	stopTokens    = regexp.MustCompile(`<EOS>|<\|(im_end|ifm\|im_end|eot_id|eom_id|eot|END_OF_TURN_TOKEN|observation|end_of_msg|end_of_text|role_end|` +
		`call|calls|return|content_model_end_sampling|tools_suffix)\|>|<｜(end▁of▁sentence|hy_eos:opensource)｜>|<seed:eos>|<end_of_sentence>|\[e~\[|` +
		`<\|START_OF_TURN_TOKEN\|>|<｜tool▁outputs▁begin｜>|` + // two templates omit the end of a turn with calls
		`<SPECIAL_12>|<sep>|<turn\|>|<\|tool_response>|</assistant>|\n<\|end\|>|<\|message_sep\|>\n\n(function result|$)`)
)

// TestCorpus measures the published templates in the directory $TEMPLATES.
func TestCorpus(t *testing.T) {
	paths, _ := filepath.Glob(filepath.Join(os.Getenv("TEMPLATES"), "*.jinja"))
	total, passed := 0, 0
	for _, path := range paths {
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		name, source := filepath.Base(path), string(raw)
		controls := controlTokens.FindAllString(source, -1)
		if strings.HasPrefix(name, "LFM2") {
			controls = append(controls, "<|tool_call_start|>", "<|tool_call_end|>")
		}
		tpl, err := Parse(source, Options{EOS: "<EOS>", ControlTexts: controls})
		if err != nil {
			t.Fatal(name, err)
		}
		if !strings.Contains(source, "tool_calls") && !tpl.caps.Tools {
			t.Logf("no calls  %s", name)
			continue
		}
		total++
		if !tpl.caps.Tools {
			t.Logf("GENERIC   %s", name)
		} else if err := roundTrip(t, tpl, stopTokens); err != nil {
			t.Logf("FAILED    %s: %v", name, err)
		} else {
			passed++
			step := callMessage(probeTool)
			step.Reasoning = probeReasoning
			t.Logf("%-9s %s: parallel %v, switch %v, reasoning %q %q kept %v, text %q", tpl.caps.ToolFormat, name, tpl.caps.Parallel,
				tpl.caps.Thinking, tpl.tags.open, tpl.tags.end, strings.Contains(tpl.renderTurn(step), probeReasoning), tpl.text.open)
		}
	}
	t.Logf("%d of %d round-trip", passed, total)
	if total == 0 || 100*passed < 95*total {
		t.Error("want at least 95 %")
	}
}
