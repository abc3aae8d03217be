package api

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"tandem/node/chat"
)

// This file implements a tool search that the client runs. The model sees it as a function, whose
// result defines the tools that were found. Those stay out of the prompt's list of tools, so a
// search does not change the cached prefix.

const (
	toolSearch     = "tool_search" // the type of the tool, and its name for the model
	toolSearchCall = "tool_search_call"
)

// searchParameters are those of a search that declares none.
const searchParameters = `{"type":"object","properties":{"query":{"type":"string"}},"required":["query"]}`

// foundTool is a tool in the result of a search.
type foundTool struct {
	chat.Tool
	client responseTool
}

// searchTool reads the declaration of a tool search.
func (o *object) searchTool() *chat.Tool {
	tool := &chat.Tool{Name: toolSearch, Description: "Search for more tools."}
	o.text("description", &tool.Description, MaxSchema)
	if raw := o.take("parameters"); raw != nil && raw[0] != '{' {
		o.wrong("parameters", raw, "an object")
	}
	tool.Parameters = o.schema("parameters")
	if tool.Parameters == nil {
		tool.Parameters = json.RawMessage(searchParameters)
	}
	o.rest()
	return tool
}

// withSearchTool adds the declared search to the tools, unless a function has its name.
func (c *call) withSearchTool(tools []chat.Tool) []chat.Tool {
	if c.responses.search == nil {
		return tools
	}
	if _, taken := c.responses.called[toolSearch]; taken {
		c.notes = append(c.notes, "the tool of the type tool_search is left out: a function has that name")
		return tools
	}
	c.responses.called[toolSearch] = responseTool{name: toolSearch, search: true}
	return append(tools, *c.responses.search)
}

// searchID reads the call_id of a search or of its result. A search that another server ran has none.
func (o *object) searchID() string {
	var id string
	o.text("call_id", &id, MaxIdentifier)
	o.take("execution")
	return cmp.Or(id, toolSearchCall)
}

// toolSearchOutput reads the result of a search.
func (o *object) toolSearchOutput(turn *responseTurns) {
	m := chat.Message{Role: "tool", Name: toolSearch, ToolCallID: o.searchID(), Content: "No tool was found."}
	result := &call{responses: &responseEcho{called: map[string]responseTool{}}}
	var definitions []string
	for _, tool := range o.responseToolList(result, "") {
		definitions = append(definitions, toolDefinition(tool))
		if !slices.ContainsFunc(turn.found, func(f foundTool) bool { return f.Name == tool.Name }) {
			turn.found = append(turn.found, foundTool{tool, result.responses.called[tool.Name]})
		}
	}
	if len(turn.found) > MaxTools {
		o.bad("tools", "are more than %d, with those of earlier searches", MaxTools)
	}
	for _, note := range result.notes {
		if note != deferLoadingNote {
			o.warn("%s", note)
		}
	}
	if definitions != nil {
		m.Content = "Call these like the other tools:\n" + strings.Join(definitions, "\n")
	}
	turn.add(m)
}

// addFoundTools lets the model call the tools that searches have found. Without declared tools
// they are listed, because the prompt would not explain how to call one.
func (o *object) addFoundTools(c *call, found []foundTool) {
	deferred := len(c.Tools) > 0
	for _, tool := range found {
		if _, declared := c.responses.called[tool.Name]; declared {
			continue
		}
		tool.Deferred = deferred
		c.Tools = append(c.Tools, tool.Tool)
		c.responses.called[tool.Name] = tool.client
	}
	if len(c.Tools) > MaxTools {
		o.bad("tools", "are more than %d, with the tool search and what it has found", MaxTools)
	}
}

// searchArguments are the arguments of a tool_search_call, which are an object and not a string.
func searchArguments(arguments string) json.RawMessage {
	if !json.Valid([]byte(arguments)) { // the call has just begun, or was cut off
		return json.RawMessage("{}")
	}
	return json.RawMessage(arguments)
}
