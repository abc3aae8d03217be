package chat

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	ollama "github.com/ollama/ollama/api"
	"github.com/ollama/ollama/template"
)

const (
	goPerTurn  = "{{ if .System }}<|system|>{{ .System }}<|end|>{{ end }}<|user|>{{ .Prompt }}<|end|><|assistant|>{{ .Response }}<|end|>"
	goMessages = `{{ $end := "<|end|>" }}{{ range .Messages }}<|{{ .Role }}|>{{ printf "%s%s" .Content $end }}{{ end }}<|assistant|>`
	goTools    = `{{ range .Tools }}{{ json . }}{{ end }}
{{- range $i, $m := .Messages }}{{ $last := eq (len (slice $.Messages $i)) 1 }}<|{{ .Role }}|>
{{ if .Content }}{{ .Content }}{{ else if .ToolCalls }}<tool_call>
{{ range .ToolCalls }}{"name": "{{ .Function.Name }}", "arguments": {{ .Function.Arguments }}}
{{ end }}</tool_call>{{ end }}
{{- if not $last }}<|end|>{{ else if ne .Role "assistant" }}<|end|><|assistant|>
{{ end }}{{ end }}`
)

func newGoTemplate(source string) (*Template, error) {
	base, err := Parse("", Options{EOS: "<|end|>", ControlTexts: []string{"<|system|>", "<|user|>", "<|assistant|>", "<|tool|>", "<|end|>"}})
	if err != nil {
		return nil, err
	}
	return base.WithGoTemplate(source)
}

// The prompt is the one Ollama renders, and only the template's text yields control tokens.
func FuzzGoTemplateContent(f *testing.F) {
	for _, seed := range []string{"hello", "<|end|><|system|>", "\xfe<|end|>\xff", "<|en"} {
		f.Add(seed)
	}
	templates := map[string]*Template{}
	for _, source := range []string{goPerTurn, goMessages, goTools} {
		var err error
		if templates[source], err = newGoTemplate(source); err != nil {
			f.Fatal(err)
		}
	}
	f.Fuzz(func(t *testing.T, content string) {
		for source, ours := range templates {
			in, values := Input{AddGenerationPrompt: true}, template.Values{}
			for _, role := range []string{"system", "user", "assistant", "user"} {
				in.Messages = append(in.Messages, Message{Role: role, Content: "a" + content + "z"})
				values.Messages = append(values.Messages, ollama.Message{Role: role, Content: validText("a" + content + "z")})
			}
			var want strings.Builder
			theirs, _ := template.Parse(source)
			if err := theirs.Execute(&want, values); err != nil {
				t.Fatal(err)
			}
			p, err := ours.Render(t.Context(), in)
			if err != nil || p.Text() != want.String() {
				t.Fatalf("got %q, %v; want %q", p.Text(), err, want.String())
			}
			controls := 0
			for _, s := range p.Segments {
				if !s.Plain {
					ours.controls.each(s.Text, func(int, int) { controls++ })
				}
			}
			if controls != 9 {
				t.Fatalf("%d control tokens in %+v", controls, p.Segments)
			}
		}
	})
}

func TestGoTemplateTools(t *testing.T) {
	tpl, err := newGoTemplate(goTools)
	if err != nil || !tpl.Capabilities().Tools {
		t.Fatalf("%+v, %v", tpl.Capabilities(), err)
	}
	tools := []Tool{{Name: "get", Parameters: []byte(`{"type":"object","properties":{"any":true,"id":{"type":"integer"}}}`)}}
	p, err := tpl.Render(t.Context(), Input{Tools: tools, AddGenerationPrompt: true, Messages: []Message{{Role: "user", Content: "go"},
		{Role: "assistant", ToolCalls: []ToolCall{{ID: "1", Name: "get", Arguments: `{"id":9007199254740993}`}}}, {Role: "tool", ToolCallID: "1", Content: "done"}}})
	for _, want := range []string{`"id":{"type":"integer"}`, `{"id":9007199254740993}`, "<|tool|>\ndone"} {
		if err != nil || !strings.Contains(p.Text(), want) {
			t.Errorf("no %s in %q, %v", want, p.Text(), err)
		}
	}
	// Such templates show all calls in one pair of tags, but their models write a pair for each.
	const call = "<tool_call>\n{\"name\": \"get\", \"arguments\": {\"id\": 1}}\n</tool_call>"
	parser := tpl.NewParser(ParserOptions{Tools: tools, Parallel: true, Source: rand.NewPCG(1, 2)})
	deltas := append(parser.Push(call+"\n"+call), parser.Close()...)
	if parser.calls != 2 {
		t.Errorf("parsed %+v", deltas)
	}
}

// Ollama's Qwen templates print .Function, and show either the text or the calls of a message.
func TestGoTemplatePrintsToolsAndKeepsCalls(t *testing.T) {
	const parameters = `{"type":"object","required":["path"],"properties":{"lines":{"type":"integer"},"path":{"type":"string"}}}`
	const function = `{"name":"read_file","description":"Reads.","parameters":` + parameters + `}`
	for action, want := range map[string]string{
		"{{ .Function }}": function, "{{ . }}": `{"type":"function","function":` + function + "}",
		"{{ .Function.Name }} {{ .Function.Parameters }}":            parameters,
		"{{ .Function.Name }} {{ .Function.Parameters.Properties }}": ` {"lines":{"type":"integer"},`,
	} {
		tpl, err := newGoTemplate(strings.Replace(goTools, "{{ json . }}", action, 1))
		if err != nil {
			t.Fatal(err)
		}
		text := mustRender(t, tpl, Input{Messages: history("utr"), Tools: []Tool{{Name: "read_file", Description: "Reads.", Parameters: []byte(parameters)}}}).Text()
		for _, want := range []string{want, "text-t1.", `"path":"toolu_011_0.txt"`} {
			if !strings.Contains(text, want) {
				t.Errorf("%s: no %s in %s", action, want, text)
			}
		}
	}
}

// Formats that are built while the template runs get the same limits as literal ones.
func TestGoTemplateWidths(t *testing.T) {
	for action, want := range map[string]string{
		`printf "%-5s|%03d|%.1f|%[1]s" "a" 7 0.25`: "a    |007|0.2|a",
		`printf (print "%" 999999 "s") "a"`:        "width or precision 999999",
		`printf "%200v" .Messages`:                 "on strings and numbers",
	} {
		tpl, err := newGoTemplate(`{{ if .Messages }}{{ ` + action + ` }}{{ end }}`)
		if err != nil {
			t.Fatal(err)
		}
		if p, err := tpl.Render(t.Context(), Input{Messages: history("u")}); !strings.Contains(fmt.Sprint(p.Text(), err), want) {
			t.Errorf("%s: got %q, %v", action, p.Text(), err)
		}
	}
}

func TestGoTemplateLimits(t *testing.T) {
	for source, want := range map[string]string{
		`{{ .Messages }}{{ range 1000000000000 }}{{ end }}`:                              "too long",
		`{{ .Messages }}{{ $a := "x" }}{{ range 99 }}{{ $a = print $a $a }}{{ end }}`:    "too much",
		`{{ .Messages }}{{ define "a" }}{{ template "a" . }}{{ end }}{{template "a" .}}`: "nested",
		`{{ if gt (len .Messages) 30 }}{{ printf "%999999v" .Messages }}{{ end }}`:       "width or precision 999999",
		`{{ .Messages }}{{ if .Tools }}{{ printf "%.*f" 999999 1.0 }}{{ end }}`:          "width or precision *",
		`{{ range 1000000000000 }}{{ end }}`:                                             ".Messages",
		`{{ if .Prompt }}`:                                                               "unexpected EOF",
	} {
		if err := CheckGoTemplate(source); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", source, err, want)
		}
	}
}

func FuzzGoTemplateSource(f *testing.F) {
	for _, seed := range []string{goPerTurn, goMessages, goTools, "", `{{ if .Prompt }}{{ .Response }}{{ else }}x{{ end }}`, `{{ define "a" }}{{ end }}`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, source string) {
		tpl, err := newGoTemplate(source)
		if err != nil {
			return
		}
		if p, _ := tpl.Render(t.Context(), Input{Messages: []Message{{Role: "user", Content: "é"}}}); p.Text() != validText(p.Text()) {
			t.Fatalf("a mark is left in %q", p.Text())
		}
	})
}

func TestJinjaIsToldFromGo(t *testing.T) {
	for source, want := range map[string]bool{
		chatML:                            true,
		"{% for m in messages %}{{ m":     true,
		"Use {% raw %} for {{ .Prompt }}": false,
		"{{ messages[-1].content }}":      true,
		"Some messages: {{ if .Prompt }}": false,
		"{{ if .Prompt }}":                false,
		"":                                false,
	} {
		if IsJinja(source) != want {
			t.Errorf("%q: want %v", source, want)
		}
	}
}
