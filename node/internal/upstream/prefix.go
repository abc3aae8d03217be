package upstream

import (
	"encoding/json"
	"slices"

	"github.com/cespare/xxhash/v2"

	"tandem/node/internal/contract"
)

// The entry node has no tokenizer for an upstream's model, so it estimates.
const (
	tokenBytes    = 4
	messageTokens = 4 // of markup
	imageTokens   = 1000
)

const (
	markBytes = 1024    // between the marks of a long text
	marksKept = 1 << 13 // of each model of a server, at least: about two million tokens
)

// mark is a place in a prompt. Its hash covers the tenant and everything before it.
type mark struct {
	hash   uint64
	tokens int
}

// marksOf marks the end of each message, and places within long ones. A raw request with several
// prompts is marked as if they were one.
func marksOf(r *contract.Request) (marks []mark) {
	digest, size := xxhash.New(), 0
	add := func(text string, tokens int) {
		for ; len(text) > markBytes; text = text[markBytes:] {
			_, _ = digest.WriteString(text[:markBytes])
			size += markBytes
			marks = append(marks, mark{digest.Sum64(), size / tokenBytes})
		}
		_, _ = digest.WriteString(text)
		size += len(text) + tokens*tokenBytes
		marks = append(marks, mark{digest.Sum64(), size / tokenBytes})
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

// prefixes remembers the marks of the prompts that were sent to a server, as a prediction of its
// prefix cache. The half that was not used for longest is dropped when it is full.
type prefixes struct{ recent, older map[uint64]bool }

func (p *prefixes) add(marks []mark) {
	for _, m := range marks {
		if p.recent == nil || len(p.recent) >= marksKept {
			p.recent, p.older = map[uint64]bool{}, p.recent
		}
		p.recent[m.hash] = true
	}
}

func (p *prefixes) remove(marks []mark) {
	for _, m := range marks {
		delete(p.recent, m.hash)
		delete(p.older, m.hash)
	}
}

// longest returns the last mark that is remembered, or among those that the owner reported.
func (p *prefixes) longest(marks []mark, reported []uint64) mark {
	for _, m := range slices.Backward(marks) {
		if p.recent[m.hash] || p.older[m.hash] || slices.Contains(reported, m.hash) {
			return m
		}
	}
	return mark{}
}

const (
	// popularBranches is how many prompts must have continued a prefix for it to be popular. The turns of
	// one conversation each continue another.
	popularBranches = 3
	branchesMax     = 1 << 12
)

// branches counts how often each mark was the longest known prefix of a new prompt.
type branches map[uint64]int

func (b *branches) add(longest mark) {
	if *b == nil || len(*b) >= branchesMax { // popular prefixes soon count again
		*b = branches{}
	}
	(*b)[longest.hash]++
}

// popular returns the last mark with which many conversations begin, such as the end of a system prompt.
func (b branches) popular(marks []mark) mark {
	for _, m := range slices.Backward(marks) {
		if b[m.hash] >= popularBranches {
			return m
		}
	}
	return mark{}
}
