package api

import (
	"bytes"
	"fmt"

	"tandem/node/api/internal/rawjson"
	"tandem/node/chat"
)

// This file reads the items of /v1/responses that agents add to a conversation: results of tools,
// messages of other agents, and summaries of earlier turns.

// agentRole selects the parts that inputParts accepts in a message of another agent.
const agentRole = "agent"

// toolOutput reads the result of a tool. One that answers no call, but names its tool, becomes a
// user message, because chat templates show a result only after its call.
func (o *object) toolOutput() chat.Message {
	var id string
	var tool responseTool
	o.text("call_id", &id, MaxIdentifier)
	o.text("name", &tool.name, MaxIdentifier)
	o.text("namespace", &tool.namespace, MaxIdentifier)
	if id == "" && tool.name == "" {
		o.bad("call_id", "is required: it identifies the tool call of this result")
	}
	output, _ := o.inputParts("output", "tool", true)
	if id == "" {
		return uncalledOutput(tool.modelName(), output)
	}
	return chat.Message{Role: "tool", ToolCallID: id, Content: output}
}

func uncalledOutput(tool, output string) chat.Message {
	return chat.Message{Role: "user", Content: "Output of the tool " + tool + ":\n" + output}
}

// agentMessage reads a task or a result that one agent sends to another.
func (o *object) agentMessage() chat.Message {
	var author, recipient string
	o.text("author", &author, MaxIdentifier)
	o.text("recipient", &recipient, MaxIdentifier)
	text, given := o.inputParts("content", agentRole, true)
	if !given {
		o.bad("content", "is required in an agent_message")
	}
	if author != "" && recipient != "" {
		text = fmt.Sprintf("The agent %s writes to the agent %s:\n%s", author, recipient, text)
	}
	return chat.Message{Role: "user", Content: text}
}

// compaction reads an item that stands for earlier turns. Ollama's is plain JSON with a summary and
// the messages that it has kept. Any other is refused, because the model would lose the
// conversation without knowing it.
func (o *object) compaction(turn *responseTurns) {
	const field = "encrypted_content"
	var content, kind, summary string
	o.text(field, &content, MaxBody)
	o.take("created_by")
	raw, _, err := rawjson.Repair([]byte(content))
	raw = bytes.TrimSpace(raw)
	payload := &object{decoder: o.decoder}
	if err == nil && bytes.HasPrefix(raw, []byte("{")) {
		payload = o.object(o.param(field), raw)
	}
	payload.text("type", &kind, MaxIdentifier)
	if kind != "ollama_compaction" || string(payload.take("version")) != "1" {
		o.bad(field, "is a summary that only the server that wrote it can read; continue this conversation there, or start a new one")
		return
	}
	if !payload.text("summary", &summary, MaxBody) {
		payload.bad("summary", "is required")
	}
	turn.add(chat.Message{Role: "user", Content: "Summary of the conversation so far:\n" + summary})
	retained, _ := payload.list("retained", max(MaxMessages-len(turn.messages), 0))
	for i, raw := range retained {
		m := o.object(payload.param(at("retained", i)), raw).ollamaMessage(endsWithToolResult(turn.messages))
		if m.Role == "tool" && m.ToolCallID == "" {
			m = uncalledOutput(m.Name, m.Content)
		}
		turn.add(m)
	}
	payload.take("standalone_names") // the retained messages have these names too
	payload.rest()
}
