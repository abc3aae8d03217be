package client

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"tandem/node/internal/contract"
)

func TestUpstreamGetsAnEffortThatItAccepts(t *testing.T) {
	const template = `{% set level = reasoning_effort | default('xhigh') %}{% if level not in ['low', 'medium', 'xhigh'] %}{{ raise_exception('no') }}{% endif %}` +
		`{{ level }}{% for m in messages %}<{{ m.role }}>{{ m.content }}{% endfor %}<think>`
	for _, c := range []struct {
		template, asked string
		status          int
		sent, warning   string
	}{
		{template, "xhigh", 500, "xhigh", ""},
		{template, "high", 500, "xhigh", `using "xhigh"`},
		{template, "minimal", 500, "low", `using "low"`},
		{"", "xhigh", 400, "xhigh", ""},
		{"", "minimal", 400, "minimal low", `using "low"`},
		{"", "high", 500, "high <nil>", "using its default"},
		{"", "max", 422, "max high <nil>", "using its default"},
	} {
		props, _ := json.Marshal(object{"chat_template": c.template})
		m := start(t, routes{
			"/v1/models": fixed(`{"object":"list","data":[{"id":"m","owned_by":"llamacpp"}]}`),
			"/props":     fixed(string(props)),
			"/v1/chat/completions": func(w http.ResponseWriter, body object) {
				if !slices.Contains([]any{nil, "low", "medium", "xhigh"}, body[effortArg]) {
					http.Error(w, `{"error":{"message":"Unexpected reasoning effort"}}`, c.status)
					return
				}
				fmt.Fprintln(w, `data: {"choices":[{"delta":{"content":"Hi"},"finish_reason":"stop"}],"usage":{"prompt_tokens":4}}`)
			},
		})
		args := map[string]any{effortArg: c.asked}
		ask := func(r *contract.Request) { r.TemplateArgs = args }
		m.bodies = nil
		out := m.generate(ask)
		var sent []string
		for _, body := range m.bodies {
			sent = append(sent, fmt.Sprint(body[effortArg]))
		}
		if strings.Join(sent, " ") != c.sent || out.warns(c.warning) != (c.warning != "") || args[effortArg] != c.asked {
			t.Errorf("%s: sent %v, warnings %q", c.asked, sent, out.accepted.Warnings)
		}
		if tokens, err := m.Count(t.Context(), &m.models[0], request(ask)); tokens != 4 {
			t.Errorf("%s: counted %d: %v", c.asked, tokens, err)
		}
	}
}
