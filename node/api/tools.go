package api

import (
	"slices"
	"strconv"
	"strings"
	"unicode"

	"tandem/internal/clip"
	"tandem/node/chat"
)

// tools reads the functions that the model may call.
func (o *object) tools() []chat.Tool {
	list, _ := o.list("tools", MaxTools)
	var tools []chat.Tool
	names := map[string]bool{}
	for i, raw := range list {
		t := o.object(o.param(at("tools", i)), raw)
		tool := t.tool()
		if o.err != nil {
			return nil
		}
		if names[tool.Name] && o.lenient {
			o.warn("tool %q is defined more than once: the first definition is used", tool.Name)
			continue
		}
		if names[tool.Name] {
			t.bad("function.name", "%q appears twice", tool.Name)
			return nil
		}
		names[tool.Name] = true
		tools = append(tools, tool)
	}
	return tools
}

func (o *object) tool() chat.Tool {
	var kind string
	if !o.lenient || string(o.take("type")) != `""` { // Ollama's Go client sends an unset type as ""
		o.oneOf("type", &kind, "function")
	}
	f := o.child("function")
	if f == nil {
		o.bad("function", "is required")
		return chat.Tool{}
	}
	tool := f.functionTool()
	o.rest()
	return tool
}

// functionTool reads what describes a function.
func (o *object) functionTool() chat.Tool {
	tool := chat.Tool{Name: o.toolName()}
	o.text("description", &tool.Description, MaxSchema)
	if raw := o.take("parameters"); raw != nil && raw[0] != '{' {
		o.wrong("parameters", raw, "an object")
	}
	tool.Parameters = o.schema("parameters")
	o.flag("strict", &tool.Strict)
	o.rest()
	return tool
}

const deferLoadingNote = "defer_loading has no effect: the model sees all tools at once"

// deferLoading reads whether the model is to see a tool only after a search for it.
func (o *object) deferLoading(c *call) {
	late := false
	if o.flag("defer_loading", &late); late && !slices.Contains(c.notes, deferLoadingNote) {
		c.notes = append(c.notes, deferLoadingNote)
	}
}

// toolName reads the name of a tool or of a group of tools.
func (o *object) toolName() string {
	var name string
	if o.text("name", &name, MaxIdentifier); !validMCPName(name) {
		o.bad("name", "%s must have 1 to %d letters, digits or any of _ - . / :", strconv.Quote(clip.Text(name, 40)), MaxMessagesToolName)
	}
	return name
}

// validMCPName allows what MCP servers and their clients put in tool names, and nothing that
// delimits a name in a model's tool call format.
func validMCPName(name string) bool {
	return name != "" && len(name) <= MaxMessagesToolName && !strings.ContainsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("_-./:", r)
	})
}

func validToolName(name string, most int) bool {
	if name == "" || len(name) > most {
		return false
	}
	for _, c := range []byte(name) {
		if !isAlnum(c) && c != '_' && c != '-' {
			return false
		}
	}
	return true
}

func isAlnum(c byte) bool {
	return '0' <= c && c <= '9' || 'a' <= c|0x20 && c|0x20 <= 'z'
}

// toolChoice reads tool_choice, which may name only a tool that is there.
func (o *object) toolChoice(tools []chat.Tool) chat.ToolChoice {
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
		choice = o.object(name, raw).namedTool()
	case raw[0] == '"':
		o.oneOf(name, &choice.Mode, "none", "auto", "required")
	default:
		o.wrong(name, raw, "a string or an object")
	}
	return o.checkChoice(choice, tools)
}

// checkChoice holds a choice to the tools that are there.
func (o *object) checkChoice(choice chat.ToolChoice, tools []chat.Tool) chat.ToolChoice {
	const name = "tool_choice"
	switch {
	case o.err != nil:
	case len(tools) == 0 && (choice.Mode == "required" || choice.Mode == "function"):
		o.bad(name, "%q needs tools", choice.Mode)
	case len(tools) == 0:
		choice.Mode = "none"
	case choice.Mode == "function" && !hasTool(tools, choice.Name):
		o.bad(name, "%q is not among the tools", clip.Text(choice.Name, MaxToolName))
	}
	return choice
}

// parallelCalls reads parallel_tool_calls. A function that is named is called once,
// whatever the model would go on with.
func (o *object) parallelCalls(choice chat.ToolChoice) bool {
	parallel := true
	o.flag("parallel_tool_calls", &parallel)
	return parallel && choice.Mode != "function"
}

func (o *object) namedTool() chat.ToolChoice {
	choice := chat.ToolChoice{Mode: "function"}
	var kind string
	o.oneOf("type", &kind, "function")
	f := o.child("function")
	if f == nil || !f.text("name", &choice.Name, MaxIdentifier) {
		o.bad("function.name", "is required")
		return choice
	}
	f.rest()
	o.rest()
	return choice
}

func hasTool(tools []chat.Tool, name string) bool {
	for _, t := range tools {
		if t.Name == name {
			return true
		}
	}
	return false
}
