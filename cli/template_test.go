package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const bracketsTemplate = "{% for m in messages %}<{{ m.content }}>{% endfor %}"

func templateFile(t *testing.T, source string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "chat_template.jinja")
	if err := os.WriteFile(file, []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestATemplateFromAFile(t *testing.T) {
	n, env := startNode(t, nil)
	for _, c := range []struct{ source, prompt, warning string }{
		{bracketsTemplate, "<hi>", ""},
		{"\ufeffÄ" + bracketsTemplate + "\r\n\r\n \r\n", "Ä<hi>", ""},
		{"Q: {{ messages[-1].content }} A:\n", "Q: hi A:", ""},
		{"Q: {{ .Prompt }}\n", "Q: hi\n", ""},
		{"Answer like this:\n```json\n{}\n```\nFROM now on: " + bracketsTemplate, "Answer like this:\n```json\n{}\n```\nFROM now on: <hi>", ""},
		{"<|im_start|><rules>" + bracketsTemplate, "<|im_start|><rules><hi>", ""},
		{"<start_of_turn>" + bracketsTemplate + "<|eot_id|>", "<start_of_turn><hi><|eot_id|>", "no token for <start_of_turn> or <|eot_id|>"},
		{"{% for m in messages %}{{ m.role }}{% endfor %}", "user", "leaves out the user's message"},
	} {
		code, out, errs := run(t, env, "models", "template", "tiny", templateFile(t, c.source), "fixed")
		if code != 0 || !strings.HasPrefix(out, "fixed is tiny with the template") || !strings.Contains(errs, c.warning) || (errs == "") != (c.warning == "") {
			t.Errorf("%q: %d %s%s", c.source, code, out, errs)
		}
		_, _, body := n.Post("/apply-template", `{"model": "fixed", "messages": [{"role": "user", "content": "hi"}]}`)
		var rendered struct{ Prompt string }
		if err := json.Unmarshal([]byte(body), &rendered); err != nil || rendered.Prompt != c.prompt {
			t.Errorf("%q renders %s, want %q", c.source, body, c.prompt)
		}
	}
}

func TestFilesThatAreNoTemplates(t *testing.T) {
	_, env := startNode(t, nil)
	for _, c := range []struct{ source, want string }{
		{"{% for m in messages %}{{ m.role }}", "not a usable Jinja template"},
		{`{"chat_template": "` + bracketsTemplate + `"}`, "holds only the template"},
		{"", "holds only the template"},
		{"Gr\xfc\xdfe" + bracketsTemplate, "not in UTF-8"},
		{"```jinja\n" + bracketsTemplate + "\n```\n", "code fence"},
		{"Try this:\r\n\r\n```\r\n" + bracketsTemplate + "\r\n```\r\nGood luck!", "code fence"},
		{bracketsTemplate + "\n```\n", "code fence"},
		{"FROM tiny\nTEMPLATE \"\"\"" + bracketsTemplate + "\"\"\"\nPARAMETER temperature 0.6\n", "is a Modelfile"},
		{"# Generated\nTEMPLATE {{ .Prompt }}\n", "is a Modelfile"},
	} {
		if code, out, errs := run(t, env, "models", "template", "tiny", templateFile(t, c.source), "fixed"); code == 0 || !strings.Contains(errs, c.want) {
			t.Errorf("%q: %d %s%s", c.source, code, out, errs)
		}
	}
	if code, _, errs := run(t, env, "models", "template", "absent", templateFile(t, bracketsTemplate), "fixed"); code == 0 || !strings.Contains(errs, `no node has the model "absent"`) {
		t.Errorf("a missing model: %d %s", code, errs)
	}
	if code, _, _ := run(t, env, "show", "fixed"); code == 0 {
		t.Error("a refused file has made a model")
	}
}
