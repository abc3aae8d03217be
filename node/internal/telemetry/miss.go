package telemetry

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"

	"tandem/node/engine"
	"tandem/node/internal/contract"
)

const (
	// outlinesKept conversations are remembered, each up to outlineMessages: 2 MiB at most.
	outlinesKept, outlineMessages = 128, 2048
	// missBlocks is how many blocks a request may lose without an explanation.
	missBlocks = 2
)

// outline is a chat request as keyed hashes of its parts.
type outline struct {
	owner                  uint64 // tenant and model
	options, tools, system uint64
	toolSet                uint64   // tools, whatever their order and that of their keys
	messages               []uint64 // those after the system prompt
	tokens                 int      // of the prompt
	head                   int      // of them before its last block
	headHash               uint64
}

// Misses explains prefix cache misses by comparing a request with the earlier one of its
// conversation. The key of its hashes never leaves the process.
type Misses struct {
	key   []byte
	block int

	mu       sync.Mutex
	outlines []*outline // oldest first
}

// NewMisses returns a Misses for blocks of so many tokens.
func NewMisses(block int) *Misses { return &Misses{key: []byte(rand.Text()), block: block} }

// Explain remembers a request whose prompt was prefilled, and says where it diverged from the
// tenant's earlier one. It returns "" if it did not, or if little was lost.
func (m *Misses) Explain(r *contract.Request, model string, prompt []engine.Token, cached int) string {
	if r.Messages == nil {
		return ""
	}
	now, first := m.outline(r, model, prompt)
	before := m.exchange(now)
	if before == nil || min(before.tokens, now.tokens)-cached <= missBlocks*m.block ||
		before.head <= len(prompt) && before.headHash == m.hashTokens(prompt[:before.head]) {
		return ""
	}
	var changed []string
	if now.toolSet != before.toolSet {
		changed = append(changed, "the tools")
	} else if now.tools != before.tools {
		changed = append(changed, "the order of the tools or of their keys")
	}
	if now.system != before.system {
		changed = append(changed, "the system prompt")
	}
	switch i := now.sharedPrefix(before); {
	case changed != nil:
	case i < min(len(now.messages), len(before.messages)):
		if len(now.messages) <= len(before.messages) && countShared(setOf(now.messages[i:]), before.messages[i:]) == 0 {
			return "" // another question about the same material
		}
		changed = append(changed, fmt.Sprintf("message %d (%s)", first+i+1, r.Messages[first+i].Role))
	case now.options != before.options:
		changed = append(changed, "the reasoning or template options")
	case i == len(before.messages):
		changed = append(changed, "how the template renders earlier messages, such as their reasoning")
	default:
		return "" // the conversation went back
	}
	return fmt.Sprintf("the prompt diverged from the previous one in %s; %d of that one's %d tokens were reused", strings.Join(changed, " and "), cached, before.tokens)
}

// outline also returns the index of the first message after the system prompt.
func (m *Misses) outline(r *contract.Request, model string, prompt []engine.Token) (o *outline, first int) {
	options, _ := json.Marshal([]any{r.Think, r.TemplateArgs}) // they were decoded from JSON
	o = &outline{owner: m.hash(r.Tenant, model), options: m.hash(string(options)), tokens: len(prompt), head: max(0, len(prompt)-m.block)}
	o.headHash = m.hashTokens(prompt[:o.head])
	var tools, system []string
	for _, t := range r.Tools {
		if r.ToolChoice.Mode != "none" {
			tools = append(tools, t.Name, t.Description, string(t.Parameters))
			o.toolSet += m.hash(t.Name, t.Description, withSortedKeys(t.Parameters))
		}
	}
	for ; first < len(r.Messages) && (r.Messages[first].Role == "system" || r.Messages[first].Role == "developer"); first++ {
		system = append(system, r.Messages[first].Content)
	}
	o.tools, o.system = m.hash(tools...), m.hash(system...)
	images := r.ImageDigests()
	for _, message := range r.Messages[first:min(len(r.Messages), first+outlineMessages)] {
		parts := []string{message.Role, images.Replace(message.Content)}
		for _, call := range message.ToolCalls {
			parts = append(parts, call.Name, call.Arguments)
		}
		o.messages = append(o.messages, m.hash(parts...))
	}
	return o, first
}

// withSortedKeys returns other text than JSON as it is.
func withSortedKeys(schema []byte) string {
	var value any
	if json.Unmarshal(schema, &value) != nil {
		return string(schema)
	}
	sorted, _ := json.Marshal(value) // it was decoded from JSON
	return string(sorted)
}

// exchange remembers an outline and returns that of the same conversation: the latest of those
// with the most messages in common, at least one. It replaces that one if it continues it.
func (m *Misses) exchange(now *outline) (before *outline) {
	m.mu.Lock()
	defer m.mu.Unlock()
	own, most := setOf(now.messages), 1
	for _, o := range m.outlines {
		if o.owner != now.owner {
			continue
		}
		if n := countShared(own, o.messages); n >= most {
			before, most = o, n
		}
	}
	if before != nil && now.sharedPrefix(before) == len(before.messages) {
		m.outlines = slices.DeleteFunc(m.outlines, func(o *outline) bool { return o == before })
	}
	if m.outlines = append(m.outlines, now); len(m.outlines) > outlinesKept {
		m.outlines = slices.Delete(m.outlines, 0, 1)
	}
	return before
}

func (o *outline) sharedPrefix(other *outline) (n int) {
	for n < min(len(o.messages), len(other.messages)) && o.messages[n] == other.messages[n] {
		n++
	}
	return n
}

func setOf(hashes []uint64) map[uint64]bool {
	set := make(map[uint64]bool, len(hashes))
	for _, h := range hashes {
		set[h] = true
	}
	return set
}

func countShared(set map[uint64]bool, hashes []uint64) (n int) {
	for _, h := range hashes {
		if set[h] {
			n++
		}
	}
	return n
}

func (m *Misses) hash(parts ...string) uint64 {
	h := hmac.New(sha256.New, m.key)
	for _, p := range parts {
		h.Write(append(binary.AppendUvarint(nil, uint64(len(p))), p...))
	}
	return binary.LittleEndian.Uint64(h.Sum(nil))
}

func (m *Misses) hashTokens(tokens []engine.Token) uint64 {
	data, _ := binary.Append(nil, binary.LittleEndian, tokens) // their size is fixed
	return m.hash(string(data))
}
