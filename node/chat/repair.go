package chat

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"tandem/node/chat/jinja"
)

// Agents resend their history with every request, so a history that the template refuses
// would end the session. This file rewrites such histories. A rewrite depends only on
// neighbouring messages, so the prompt of a growing conversation keeps its prefix.

const (
	noteOpen = "<system-reminder>"
	noteEnd  = "</system-reminder>"
)

// renderRepaired renders the conversation, with the mildest repairs that the template accepts.
func (c *conversation) renderRepaired(render func([]Message) (jinja.Text, error)) (jinja.Text, error) {
	text, err := render(c.messages)
	// A template that wants strict turns refuses others, trips over them, or leaves them out.
	if (failed(err) || err == nil && c.leavesOut(text, render)) && c.alternate() {
		text, err = render(c.messages)
	}
	if (failed(err) || err == nil && c.missingResult(text.String())) && c.completeTurns() {
		c.alternate()
		text, err = render(c.messages)
	}
	if failed(err) && c.foldUserText() {
		text, err = render(c.messages)
	}
	if err != nil || !c.leavesOut(text, render) {
		return text, err
	}
	// Some templates show the system prompt only if the last message is the user's.
	folded := conversation{messages: c.messages}
	if folded.foldSystem(); len(folded.warnings) > 0 {
		if whole, err := render(folded.messages); err == nil && !folded.leavesOut(whole, render) {
			c.warn(folded.warnings[0])
			return whole, nil
		}
	}
	c.warn("the model's template leaves out some of the messages")
	return text, nil
}

// leavesOut reports whether the template skipped a user or system message in prompt. A text that
// is not found there may only have been edited, as by a template that removes a switch such as
// /no_think. A second render, with a plain word in place of each text, tells the two apart.
func (c *conversation) leavesOut(prompt jinja.Text, render func([]Message) (jinja.Text, error)) bool {
	if !c.missing(prompt.String()) {
		return false
	}
	marked := conversation{messages: slices.Clone(c.messages)}
	for i, m := range marked.messages {
		if (m.Role == "user" || m.Role == "system") && !isBlank(m.Content) {
			marked.messages[i].Content = fmt.Sprintf("tdm%dMessage", i)
		}
	}
	text, err := render(marked.messages)
	return err != nil || marked.missing(text.String())
}

// missingResult reports whether a prompt lacks the last result that follows no call. Templates
// may escape a result, so only its first plain words are looked for.
func (c *conversation) missingResult(prompt string) bool {
	for i, m := range slices.Backward(c.messages) {
		if m.Role == "tool" && (i == 0 || c.messages[i-1].Role != "tool" && len(c.messages[i-1].ToolCalls) == 0) {
			return !strings.Contains(prompt, plainWords.FindString(m.Content))
		}
	}
	return false
}

var plainWords = regexp.MustCompile(`\w[\w .-]{0,78}\w`)

// appendTexts adds paragraphs to messages, by index.
func appendTexts(messages []Message, texts map[int][]string) []Message {
	for i, more := range texts {
		messages[i].Content = strings.TrimPrefix(messages[i].Content+"\n\n"+strings.Join(more, "\n\n"), "\n\n")
	}
	return messages
}

// foldNotes adds later system messages to the message before them, or after them if that is the
// assistant's. As a user message, a note would make templates drop the reasoning of the running
// turn. Unless all is set, it folds only the notes that separate a result from its call.
func (c *conversation) foldNotes(all bool) {
	var out []Message
	var held []string // notes after an assistant message
	added := map[int][]string{}
	next := 0 // the first message from here on that is no note
	for i, m := range c.messages {
		for next < len(c.messages) && (next < i || c.messages[next].Role == "system") {
			next++
		}
		last := len(out) - 1
		switch {
		case m.Role == "system" && last >= 0 && (all || next < len(c.messages) && c.messages[next].Role == "tool"):
			if out[last].Role != "system" {
				c.warn("the model's template has no place for some system messages: they were added to the adjacent message")
			}
			if out[last].Role == "assistant" {
				held = append(held, m.Content)
			} else {
				added[last] = append(added[last], noteIn(out[last], m.Content))
			}
			continue
		case len(held) == 0:
		case m.Role == "tool":
			added[last+1] = []string{noteIn(m, strings.Join(held, "\n\n"))}
		case m.Role == "user":
			m.Content = strings.Join(append(held, m.Content), "\n\n")
		default:
			out = append(out, user(strings.Join(held, "\n\n")))
		}
		out, held = append(out, m), nil
	}
	if len(held) > 0 {
		out = append(out, user(strings.Join(held, "\n\n")))
	}
	c.messages = appendTexts(out, added)
}

// noteIn is a system note as a part of m. Tags set it apart from a tool's output.
func noteIn(m Message, note string) string {
	if m.Role != "tool" || strings.HasPrefix(strings.TrimSpace(note), noteOpen) {
		return note
	}
	return noteOpen + "\n" + note + "\n" + noteEnd
}

// foldUserText appends the user messages that follow a tool result to that result, for
// templates in which only the assistant may follow one. It reports whether there were any.
func (c *conversation) foldUserText() bool {
	var out []Message
	added := map[int][]string{}
	for _, m := range c.messages {
		if last := len(out) - 1; last >= 0 && out[last].Role == "tool" && m.Role == "user" {
			added[last] = append(added[last], "The user says:\n"+m.Content)
		} else {
			out = append(out, m)
		}
	}
	if len(added) > 0 {
		c.warn("the model's template takes no user message after a tool result: its text was added to the result")
	}
	c.messages = appendTexts(out, added)
	return len(added) > 0
}

// completeTurns repairs what interruptions and compaction leave behind: an empty response,
// calls without results, a result without a call, and a start without a user message. It
// reports whether there was any of these.
func (c *conversation) completeTurns() (changed bool) {
	var out []Message
	var calls []ToolCall // of the last assistant message, until its first result
	previous := "system"
	for _, m := range c.messages {
		if m.Role == "assistant" && m.Content == "" && len(m.ToolCalls) == 0 {
			changed = true
			continue
		}
		if m.Role == "tool" && previous != "tool" && len(calls) == 0 {
			m, changed = user(resultText(m)), true
		}
		if m.Role == "assistant" && previous == "system" && !slices.ContainsFunc(out, func(m Message) bool { return m.Role == "user" }) {
			out, changed = append(out, user("Begin.")), true
		}
		if m.Role != "tool" {
			for _, call := range calls {
				out, changed = append(out, Message{Role: "tool", Name: call.Name, ToolCallID: call.ID, Content: "No result."}), true
			}
		}
		out, calls, previous = append(out, m), m.ToolCalls, m.Role
	}
	if changed {
		c.messages = out
		c.warn("the model's template requires complete turns: empty responses were dropped, or missing messages were filled in")
	}
	return changed
}
