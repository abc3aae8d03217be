package chat

import "strings"

// ReasoningMarkup is what a reasoning budget needs to know of a template.
type ReasoningMarkup struct {
	Open, End string // the tags around reasoning
	Close     string // End as the template writes it, up to where an answer or a call begins
	Empty     string // Close for a model that has just written Open, and no reasoning
	// Final is set if a response may reason several times: Close, and the start of the answer.
	Final string
}

// ReasoningMarkup returns the markup that the Parser reads as reasoning.
func (t *Template) ReasoningMarkup() ReasoningMarkup {
	if t.channels {
		const next = "<|end|>" + startMark + "assistant"
		return ReasoningMarkup{Open: analysis, End: "<|end|>", Close: next, Empty: next, Final: next + final}
	}
	_, gap, _ := strings.Cut(t.tags.before, t.tags.open)
	return ReasoningMarkup{Open: t.tags.open, End: t.tags.end, Close: t.tags.after, Empty: gap + t.tags.after}
}
