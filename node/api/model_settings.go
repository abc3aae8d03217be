package api

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tandem/node/chat"
)

// ModelSettings are the parts of an Ollama Modelfile that shape requests.
type ModelSettings struct {
	System     string
	Template   string          // Go or Jinja
	Parameters json.RawMessage // object, like "options" of /api/chat; may be empty
	Messages   json.RawMessage // array, like "messages" of /api/chat; may be empty
	Renderer   string
	Parser     string
}

// Defaults returns what the settings add to a request.
func (s ModelSettings) Defaults() ModelDefaults {
	d := ModelDefaults{System: s.System, Parameters: s.Parameters}
	if len(s.Messages) > 0 {
		o := decodeBody(fmt.Appendf(nil, `{"messages":%s}`, s.Messages))
		if d.Messages = o.modelfileMessages(); o.err != nil {
			d.Messages, d.Warnings = nil, []string{"the model's MESSAGE lines are ignored: " + o.err.Error()}
		}
	}
	return d
}

// modelSettings decodes the Modelfile fields of /api/create.
func (o *object) modelSettings() (s ModelSettings) {
	o.text("system", &s.System, MaxBody)
	o.text("renderer", &s.Renderer, MaxIdentifier)
	o.text("parser", &s.Parser, MaxIdentifier)
	o.text("template", &s.Template, maxModelfileField)
	if chat.IsJinja(s.Template) {
		if _, err := chat.Parse(s.Template, chat.Options{}); err != nil {
			o.bad("template", "is not a usable Jinja template: %v", err)
		}
	} else if s.Template != "" {
		if err := chat.CheckGoTemplate(s.Template); err != nil {
			o.bad("template", "is not a usable Go template: %v", err)
		}
	}
	s.Parameters = o.modelfileField("parameters")
	if raw := o.modelfileField("messages"); raw != nil && !slices.Contains([]string{"[]", `""`}, compact(raw)) {
		s.Messages = raw
	}
	return s
}

// modelfileField is take for a value that is parsed into a tree, at many times its size.
func (o *object) modelfileField(name string) []byte {
	raw := o.take(name)
	if len(raw) > maxModelfileField {
		o.bad(name, "has %d bytes, at most %d are allowed", len(raw), maxModelfileField)
		return nil
	}
	return raw
}

// licenseText decodes "license", which is a string or a list of strings.
func (o *object) licenseText() string {
	var one string
	var list []string
	if raw := o.modelfileField("license"); raw != nil && json.Unmarshal(raw, &one) != nil && json.Unmarshal(raw, &list) != nil {
		o.wrong("license", raw, "a string or a list of strings")
	}
	return one + strings.Join(list, "\n")
}

// eachParameter visits the parameters in order of name, and each element of a list.
func (s ModelSettings) eachParameter(visit func(name string, value any)) {
	var all map[string]any
	decoder := json.NewDecoder(strings.NewReader(string(s.Parameters)))
	decoder.UseNumber()
	if decoder.Decode(&all) != nil {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		values, ok := all[name].([]any)
		if !ok {
			values = []any{all[name]}
		}
		for _, value := range values {
			visit(name, value)
		}
	}
}

// parameterTable is "parameters" of /api/show.
func (s ModelSettings) parameterTable() string {
	var lines []string
	s.eachParameter(func(name string, value any) {
		if text, ok := value.(string); ok {
			value = fmt.Sprintf("%q", text)
		}
		lines = append(lines, fmt.Sprintf("%-30s %v", name, value))
	})
	return strings.Join(lines, "\n")
}

// modelfile is a Modelfile that recreates the model. Adapters are inherited through FROM.
func (s ModelSettings) modelfile(name string) string {
	var b strings.Builder
	line := func(command, value string) {
		if strings.ContainsAny(value, "\"\r\n") || strings.TrimSpace(value) != value {
			value = `"""` + value + `"""`
		}
		if value != "" {
			fmt.Fprintln(&b, command, value)
		}
	}
	line("FROM", name)
	line("TEMPLATE", s.Template)
	line("SYSTEM", s.System)
	line("RENDERER", s.Renderer)
	line("PARSER", s.Parser)
	s.eachParameter(func(name string, value any) { line("PARAMETER "+name, fmt.Sprint(value)) })
	for _, m := range s.Defaults().Messages {
		line("MESSAGE "+m.Role, m.Content)
	}
	return b.String()
}
