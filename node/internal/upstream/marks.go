package upstream

import (
	"encoding/json"

	"github.com/cespare/xxhash/v2"

	"tandem/internal/routing"
	"tandem/node/internal/contract"
)

// The entry node has no tokenizer for an upstream's model, so it estimates.
const (
	tokenBytes    = 4
	messageTokens = 4 // of markup
	imageTokens   = 1000
)

// markBytes is the distance between the marks of a long text.
const markBytes = 1024

// marksOf marks the end of each message, and places within long ones. A raw request with several
// prompts is marked as if they were one.
func marksOf(r *contract.Request) (marks []routing.Mark) {
	digest, size := xxhash.New(), 0
	add := func(text string, tokens int) {
		for ; len(text) > markBytes; text = text[markBytes:] {
			_, _ = digest.WriteString(text[:markBytes])
			size += markBytes
			marks = append(marks, routing.Mark{Hash: digest.Sum64(), Tokens: size / tokenBytes})
		}
		_, _ = digest.WriteString(text)
		size += len(text) + tokens*tokenBytes
		marks = append(marks, routing.Mark{Hash: digest.Sum64(), Tokens: size / tokenBytes})
	}
	_, _ = digest.WriteString(r.Tenant + "\x00")
	for _, t := range r.Tools {
		if !t.Deferred {
			_, _ = digest.WriteString(t.Name + t.Description)
			_, _ = digest.Write(t.Parameters)
			size += len(t.Name) + len(t.Description) + len(t.Parameters)
		}
	}
	images := r.ImageDigests()
	for _, m := range r.Messages { // without reasoning, which clients and templates drop in later turns
		_, _ = digest.WriteString("\x00" + m.Role + "\x00")
		text, tokens := m.Content, messageTokens
		if len(r.Images) > 0 {
			text = images.Replace(text)
			tokens += imageTokens * (len(m.Content) - len(text)) / (contract.ImageMarkerLen - len(r.Images[0].Digest))
		}
		for _, call := range m.ToolCalls {
			text += call.Name + call.Arguments
		}
		add(text, tokens)
	}
	for _, p := range r.Prompts {
		if p.Tokens != nil {
			ids, _ := json.Marshal(p.Tokens) // of a token's size, roughly
			p.Text = string(ids)
		}
		add(p.Text, 1)
	}
	return marks
}
