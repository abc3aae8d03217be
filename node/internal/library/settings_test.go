package library

import (
	"log/slog"
	"strings"
	"testing"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/engine/enginetest"
	"tandem/node/internal/proc"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

func TestModelfileTemplateSelection(t *testing.T) {
	const (
		plain    = "GGUF{% for m in messages %}{{ m.content }}{% endfor %}"
		thinking = plain + "{% if not enable_thinking %}<think></think>{% endif %}"
		calling  = `GGUF{{ tools | tojson }}{% for m in messages %}<|im_start|>{{ m.role }} {{ m.content }}{% for c in m.tool_calls or [] %}` +
			`<tool_call>{"name": "{{ c.function.name }}", "arguments": {{ c.function.arguments | tojson }}}</tool_call>{% endfor %}<|im_end|>{% endfor %}` +
			`{% if add_generation_prompt %}<|im_start|>assistant {% endif %}`
	)
	own := models.Settings{Template: "OWN{{ .Prompt }}"}
	n := &Library{env: &proc.Env{Log: slog.New(slog.DiscardHandler)}}
	for name, tc := range map[string]struct {
		gguf     string
		settings models.Settings
		tools    []chat.Tool
		want     string
		warnings int
	}{
		"no template in the file": {"", own, nil, "OWN", 0},
		"no tools requested":      {calling, own, nil, "OWN", 0},
		"tools":                   {calling, own, []chat.Tool{{Name: "f"}}, "GGUF", 1},
		"reasoning":               {thinking, own, nil, "GGUF", 1},
		"renderer":                {plain, models.Settings{Template: own.Template, Renderer: "any"}, nil, "GGUF", 0},
		"Jinja beside a renderer": {plain, models.Settings{Template: "OWN" + plain, Renderer: "any"}, nil, "OWN", 0},
		"Jinja without a block":   {plain, models.Settings{Template: "OWN{{ messages[-1].content }}"}, nil, "OWN", 0},
		"unsupported":             {plain, models.Settings{Template: "{{ print .Prompt }}"}, nil, "GGUF", 1},
	} {
		format, err := prompt.NewFormat(enginetest.Vocab{}, tc.gguf, nil)
		if err != nil {
			t.Fatal(err)
		}
		r, err := n.WithTemplate(&prompt.Model{Vocab: enginetest.Vocab{}, Format: format}, reports.Target{Model: models.Model{Settings: tc.settings}})
		if err != nil {
			t.Fatal(err)
		}
		request := &api.Request{Messages: []chat.Message{{Role: "user", Content: "hi"}}, Tools: tc.tools}
		p, err := r.Template(request).Render(t.Context(), chat.Input{Messages: request.Messages, Tools: tc.tools})
		if warnings := prompt.TemplateWarnings(r, request); err != nil || !strings.HasPrefix(p.Text(), tc.want) || len(warnings) != tc.warnings {
			t.Errorf("%s: %q, %v, %v", name, p.Text(), warnings, err)
		}
	}
}
