package api

import (
	"encoding/json"
	"slices"
	"strings"

	"tandem/node/chat"
)

// This file reads the parts of a Messages request with which agents keep a prompt
// append-only, and so in the prefix cache: deferred tools, kept reasoning and notes.

// deferTools records the tools that the model sees only after a search has found them. A
// tool is listed from the start if the request forces it, or if no tool is left to search with.
func (d *decoder) deferTools(c *call) {
	searchable := slices.ContainsFunc(c.Tools, func(t chat.Tool) bool { return !t.Deferred })
	d.deferred = map[string]chat.Tool{}
	for i := range c.Tools {
		t := &c.Tools[i]
		if t.Deferred = t.Deferred && searchable && t.Name != c.ToolChoice.Name; t.Deferred {
			d.deferred[t.Name] = *t
		}
	}
}

// listCalledTools lists the deferred tools that the history calls without defining them, as after
// the client has dropped old messages.
func (d *decoder) listCalledTools(c *call) {
	called := map[string]bool{}
	for _, m := range c.Messages {
		for _, call := range m.ToolCalls {
			called[call.Name] = true
		}
	}
	for i, t := range c.Tools {
		if _, undefined := d.deferred[t.Name]; undefined && called[t.Name] {
			c.Tools[i].Deferred = false
		}
	}
}

// foundTool reads a tool_reference block. The first one for a deferred tool becomes its definition.
func (o *object) foundTool() string {
	var name string
	if !o.text("tool_name", &name, MaxIdentifier) {
		o.bad("tool_name", "is required")
	}
	o.take("cache_control")
	o.rest()
	text := "There is a tool " + name + "."
	tool, ok := o.deferred[name]
	if !ok {
		return text
	}
	delete(o.deferred, name)
	return text + " Call it like the other tools. Its definition:\n" + toolDefinition(tool)
}

// toolDefinition describes a tool that a search has found, in one line.
func toolDefinition(tool chat.Tool) string {
	definition, _ := marshal(struct { // cannot fail: the schema was checked
		Name        string          `json:"name"`
		Description string          `json:"description,omitempty"`
		Parameters  json.RawMessage `json:"parameters"`
	}{tool.Name, tool.Description, tool.Parameters})
	return strings.TrimSpace(string(definition))
}

// contextManagement reads the request to keep all reasoning. No other edit is applied.
func (o *object) contextManagement(c *call) {
	management := o.child("context_management")
	if management == nil {
		return
	}
	edits, _ := management.list("edits", MaxParts)
	for i, raw := range edits {
		edit := o.object(management.param(at("edits", i)), raw)
		var kind string
		edit.text("type", &kind, MaxIdentifier)
		if keep := edit.take("keep"); strings.HasPrefix(kind, "clear_thinking") && keep != nil && isOneOf(keep, []string{`"all"`, `{"type":"all"}`}) {
			c.KeepReasoning = true
		} else {
			o.warn("context_management has no effect except to keep all thinking: conversations are never edited")
		}
	}
	management.rest()
}

// areNotes reports whether the text blocks after a tool result come from Claude Code itself.
// As a user message they would end the turn, and templates would drop its reasoning.
func areNotes(texts []string) bool {
	return !slices.ContainsFunc(texts, func(text string) bool {
		text = strings.TrimSpace(text)
		_, after, closed := strings.Cut(text, "</system-reminder>")
		return text != "Tool loaded." && (!strings.HasPrefix(text, "<system-reminder>") || !closed || after != "")
	})
}
