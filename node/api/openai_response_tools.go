package api

import (
	"encoding/json"
	"fmt"

	"tandem/internal/clip"
	"tandem/node/chat"
)

// responseTool is what a client of /v1/responses calls a tool. Models know functions with
// one name only.
type responseTool struct {
	namespace, name string
	free            bool // its input is text, not arguments
	search          bool // it is the client's tool search
}

// modelName is the name that the model knows.
func (t responseTool) modelName() string {
	if t.namespace == "" {
		return t.name
	}
	return t.namespace + "__" + t.name
}

// callType is the type of its calls.
func (t responseTool) callType() string {
	switch {
	case t.free:
		return "custom_tool_call"
	case t.search:
		return toolSearchCall
	}
	return "function_call"
}

// freeInput describes a tool whose input is text: an object with that text.
const freeInput = `{"type":"object","properties":{"input":{"type":"string"}},"required":["input"],"additionalProperties":false}`

// freeText is the text in the arguments of such a tool.
func freeText(arguments string) string {
	var args struct{ Input string }
	_ = json.Unmarshal([]byte(arguments), &args) // without any there is no text
	return args.Input
}

// responseTools reads what the model may call: functions, tools that take text, and groups
// of both, as Codex has one for each MCP server. Agents also name tools that OpenAI's own
// servers would run; they are left out, and the client is told.
func (o *object) responseTools(c *call) []chat.Tool {
	c.responses.called = map[string]responseTool{}
	return c.withSearchTool(o.responseToolList(c, ""))
}

func (o *object) responseToolList(c *call, namespace string) []chat.Tool {
	list, _ := o.list("tools", MaxTools)
	var tools []chat.Tool
	for i, raw := range list {
		t := o.object(o.param(at("tools", i)), raw)
		kind := t.blockType()
		switch {
		case o.err != nil:
		case kind == "function" || kind == "custom":
			tools = append(tools, t.responseTool(c, namespace, kind == "custom"))
		case kind == "namespace" && namespace == "":
			tools = append(tools, t.responseNamespace(c)...)
		case kind == toolSearch && namespace == "" && string(t.take("execution")) == `"client"`:
			c.responses.search = t.searchTool()
		default:
			c.notes = append(c.notes, fmt.Sprintf("%s is left out: a tool of the type %q is not supported; functions, custom tools and namespaces of them are", t.path, clip.Text(kind, 40)))
		}
		if len(tools) > MaxTools {
			o.bad("tools", "are more than %d", MaxTools)
		}
		if o.err != nil {
			return nil
		}
	}
	return tools
}

// responseNamespace reads a group of tools. What it is about goes to the first of them.
func (o *object) responseNamespace(c *call) []chat.Tool {
	name, about := o.toolName(), ""
	o.text("description", &about, MaxSchema)
	tools := o.responseToolList(c, name)
	if len(tools) > 0 && about != "" {
		tools[0].Description = paragraphs([]string{about, tools[0].Description})
	}
	o.rest()
	return tools
}

func (o *object) responseTool(c *call, namespace string, free bool) chat.Tool {
	o.deferLoading(c)
	o.allowedCallers()
	o.ignored("output_schema", notImplemented)
	form := ""
	if free {
		form = o.freeForm()
	}
	tool := o.functionTool()
	if free {
		tool.Parameters = json.RawMessage(freeInput)
		tool.Description = paragraphs([]string{tool.Description, form})
	}
	t := responseTool{namespace: namespace, name: tool.Name, free: free}
	tool.Name = t.modelName()
	if _, twice := c.responses.called[tool.Name]; twice {
		o.bad("name", "%q appears twice", tool.Name)
	}
	c.responses.called[tool.Name] = t
	return tool
}

// freeForm reads which text a tool takes, in words for the model: nothing here runs such
// grammars.
func (o *object) freeForm() string {
	format := o.child("format")
	if format == nil {
		return "The input is plain text."
	}
	var kind, syntax, definition string
	format.hint("type", &kind, "text", "grammar")
	format.text("syntax", &syntax, MaxIdentifier)
	format.text("definition", &definition, MaxGrammar)
	format.rest()
	if kind != "grammar" {
		return "The input is plain text."
	}
	o.warn("the grammar of a custom tool is described to the model but not enforced")
	return "The input is text of this " + syntax + " grammar:\n" + definition
}

// responseToolChoice reads tool_choice, which may name only a tool that is there.
func (o *object) responseToolChoice(tools []chat.Tool) chat.ToolChoice {
	const name = "tool_choice"
	choice := chat.ToolChoice{Mode: "none"}
	if len(tools) > 0 {
		choice.Mode = "auto"
	}
	raw := o.take(name)
	switch {
	case raw == nil:
		return choice
	case raw[0] == '{':
		choice.Mode = "function"
		named := o.object(name, raw)
		if kind := named.blockType(); kind != "function" && kind != "custom" {
			named.bad("type", "a choice of the type %q is not supported; only function and custom are", clip.Text(kind, 40))
		}
		var tool responseTool
		if !named.text("name", &tool.name, MaxIdentifier) {
			named.bad("name", "is required")
		}
		named.text("namespace", &tool.namespace, MaxIdentifier)
		choice.Name = tool.modelName()
		named.rest()
	case raw[0] == '"':
		o.oneOf(name, &choice.Mode, "none", "auto", "required")
	default:
		o.wrong(name, raw, "a string or an object")
	}
	return o.checkChoice(choice, tools)
}

// responseCall reads a call that the model made earlier.
func (o *object) responseCall(kind string) chat.ToolCall {
	if kind == toolSearchCall {
		return chat.ToolCall{ID: o.searchID(), Name: toolSearch, Arguments: o.argumentText()}
	}
	call, tool := chat.ToolCall{}, responseTool{}
	if !o.text("call_id", &call.ID, MaxIdentifier) || call.ID == "" {
		o.bad("call_id", "is required")
	}
	if !o.text("name", &tool.name, MaxIdentifier) || tool.name == "" {
		o.bad("name", "is required")
	}
	o.text("namespace", &tool.namespace, MaxIdentifier)
	call.Name = tool.modelName()
	if kind == "custom_tool_call" {
		var input string
		if !o.text("input", &input, MaxBody) {
			o.bad("input", "is required")
		}
		raw, _ := json.Marshal(map[string]string{"input": input}) // strings cannot fail
		call.Arguments = string(raw)
	} else {
		call.Arguments = o.argumentText()
	}
	o.take("caller") // who called it, which the answers of this server never say
	return call
}
