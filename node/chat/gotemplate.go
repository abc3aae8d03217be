package chat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	ollama "github.com/ollama/ollama/api"
	"github.com/ollama/ollama/template"

	"tandem/node/chat/jinja"
)

// maxGoSource bounds a Go template; published ones have up to about 8 kB.
const maxGoSource = 128 << 10

// WithGoTemplate returns a template for the same vocabulary that renders with the TEMPLATE
// of an Ollama Modelfile. Its tool-call format and reasoning tags are probed like those of
// a Jinja template.
func (t *Template) WithGoTemplate(source string) (*Template, error) {
	g, err := parseGo(source, t.controls)
	if err != nil {
		return nil, err
	}
	out := &Template{opts: t.opts, controls: t.controls, render: g.render}
	return out, out.analyze(source)
}

// CheckGoTemplate reports why source cannot be used as the TEMPLATE of a Modelfile.
func CheckGoTemplate(source string) error {
	_, err := (&Template{controls: newMatcher(nil)}).WithGoTemplate(source)
	return err
}

// goTemplate is a template of Ollama's, prepared by instrument.
type goTemplate struct {
	parsed   *template.Template
	controls *matcher
	perTurn  bool // it uses .Prompt and .Response instead of .Messages
	actions  int
}

func parseGo(source string, controls *matcher) (*goTemplate, error) {
	if len(source) > maxGoSource || !utf8.ValidString(source) {
		return nil, fmt.Errorf("a template must be at most %d bytes of UTF-8; this one has %d bytes", maxGoSource, len(source))
	}
	parsed, err := template.Parse(source)
	if err != nil {
		return nil, err
	}
	vars, err := parsed.Vars()
	if err != nil {
		return nil, err
	}
	g := &goTemplate{parsed: parsed, controls: controls, perTurn: !slices.Contains(vars, "messages")}
	for _, t := range parsed.Templates() {
		if err := g.instrument(t.Root, t.Name() != ""); err != nil {
			return nil, err
		}
	}
	return g, nil
}

func (g *goTemplate) render(ctx context.Context, v variables, o jinja.Options) (jinja.Text, error) {
	out := newGoOutput(ctx, o.Limits)
	err := g.execute(out, goValues(v))
	if ctx.Err() != nil {
		return jinja.Text{}, context.Cause(ctx)
	}
	if limit, ok := errors.AsType[*jinja.Error](err); ok {
		return jinja.Text{}, limit
	}
	if err != nil {
		return jinja.Text{}, &jinja.Error{Kind: jinja.Runtime, Reason: validText(err.Error())}
	}
	return out.text(), nil
}

func (g *goTemplate) execute(out *goOutput, values template.Values) (err error) {
	defer func() { // Ollama's package panics on an else branch that follows .Response
		if r := recover(); r != nil {
			err = fmt.Errorf("it cannot be rendered: %v", r)
		}
	}()
	if g.perTurn { // Ollama buffers this output itself, so charge its upper bound first
		for _, m := range values.Messages {
			if err := out.spend(len(g.parsed.String()) + g.actions*len(m.Content)); err != nil {
				return err
			}
		}
	}
	clone, err := g.parsed.Clone()
	if err != nil {
		return err
	}
	return (&template.Template{Template: clone.Option("missingkey=zero").Funcs(out.funcs())}).Execute(out, values)
}

// validText also guarantees that a client's text holds neither ownStart nor ownEnd.
func validText(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

func goValues(v variables) template.Values {
	values := template.Values{Think: true} // Ollama's default for models that can
	if v.think != nil {
		values.Think = *v.think
	} else if think, ok := v.args["enable_thinking"].(bool); ok {
		values.Think = think
	}
	level, _ := v.args["reasoning_effort"].(string)
	values.IsThinkSet, values.ThinkLevel = true, validText(level)
	for _, m := range v.messages {
		out := ollama.Message{Role: validText(m.Role), Content: validText(m.Content), Thinking: validText(m.Reasoning), ToolName: validText(m.Name), ToolCallID: validText(m.ToolCallID)}
		for i, c := range m.ToolCalls {
			call := ollama.ToolCall{ID: validText(c.ID), Function: ollama.ToolCallFunction{Index: i, Name: validText(c.Name), Arguments: ollama.NewToolCallFunctionArguments()}}
			var arguments map[string]any
			decoder := json.NewDecoder(strings.NewReader(c.Arguments))
			decoder.UseNumber()
			_ = decoder.Decode(&arguments) // a ToolCall always holds an object
			for key, value := range arguments {
				call.Function.Arguments.Set(key, value)
			}
			out.ToolCalls = append(out.ToolCalls, call)
		}
		if n := len(values.Messages); n > 0 && m.Role == "assistant" && values.Messages[n-1].Role == m.Role {
			// Ollama merges such neighbours and would drop the calls of all but the first.
			last := &values.Messages[n-1]
			last.Content, last.ToolCalls = strings.Trim(last.Content+"\n\n"+out.Content, "\n"), append(last.ToolCalls, out.ToolCalls...)
			continue
		}
		values.Messages = append(values.Messages, out)
	}
	for _, t := range v.tools {
		values.Tools = append(values.Tools, goTool(t))
	}
	return values
}

// goTool keeps the schema keywords that Ollama's types can hold. Decoding errors only
// mean that the prompt omits a keyword; the grammar is built from the whole schema.
func goTool(t Tool) ollama.Tool {
	var schema struct {
		Defs       any `json:"$defs"`
		Required   []string
		Properties map[string]json.RawMessage
	}
	_ = json.Unmarshal([]byte(validText(string(t.Parameters))), &schema)
	properties := ollama.NewToolPropertiesMap()
	for name, raw := range schema.Properties { // templates get a plain map, in key order
		var p ollama.ToolProperty
		_ = json.Unmarshal(raw, &p)
		properties.Set(name, p)
	}
	return ollama.Tool{Type: "function", Function: ollama.ToolFunction{Name: validText(t.Name), Description: validText(t.Description),
		Parameters: ollama.ToolFunctionParameters{Type: "object", Defs: schema.Defs, Required: schema.Required, Properties: properties}}}
}
