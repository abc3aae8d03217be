package api

// unfinished reports whether the last message can be the beginning of the answer: text of
// the assistant, when nothing prescribes how an answer begins.
func (c *call) unfinished() bool {
	if len(c.Messages) == 0 {
		return false
	}
	last, choice := c.Messages[len(c.Messages)-1], c.ToolChoice.Mode
	free := !c.Format.JSON && c.Format.Schema == nil && c.Format.Grammar == "" && choice != "required" && choice != "function"
	return free && last.Role == "assistant" && last.Content != "" && len(last.ToolCalls) == 0
}

// goesOn reads whether the answer goes on with the last message: by itself where it can,
// as in llama-server and Ollama, unless one of vLLM's two fields says otherwise.
func (o *object) goesOn(c *call) {
	const field, other = "continue_final_message", "add_generation_prompt"
	can := c.unfinished()
	c.Continue = can
	wanted, begins := false, false
	if o.flag(other, &begins) {
		c.Continue = !begins
	}
	if o.flag(field, &wanted) {
		if wanted && begins {
			o.bad(other, "contradicts %s; give one of them", field)
		}
		c.Continue = wanted
	}
	if c.Continue && !can {
		o.bad("messages", "only a final assistant message with text and no tool calls can be continued, and not with an output format or a forced tool")
	}
}
