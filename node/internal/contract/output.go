package contract

import (
	"time"
	"unicode/utf8"
)

// Sink receives the output of one request, in order, from one goroutine. Delta
// and Finish block while the client does not read, for at most the write
// timeout; their error means that the client is gone and ends the request.
type Sink interface {
	Accepted(a Accepted)
	Delta(choice int, d Delta) error
	Finish(choice int, f Finish) error
}

// Accepted says what is known once a request cannot be refused any more.
type Accepted struct {
	Model        string // canonical name
	Node         string // name of the node that decodes
	Prefill      string // "local", or the name of the node that computes the prompt
	Reason       string // why it went there, in words
	Stages       string // nodes and layers of a split model
	PromptTokens int
	Created      time.Time
	Truncated    int // tokens cut off the prompt because the request asked for that
	Warnings     []string
	Prompt       []int32 // token ids of the first prompt; read-only
}

// Delta is a piece of one choice. Any of its fields may be empty.
type Delta struct {
	Content   string
	Reasoning string
	ToolCalls []ToolCallDelta
	Logprobs  []TokenLogprob
	Tokens    []int32 // ids generated since the previous Delta, if Request.ReturnTokens is set
}

// ToolCallDelta adds to the call at Index: ID and Name come with the first
// piece, Arguments are joined by the client.
type ToolCallDelta struct {
	Index     int
	ID        string
	Name      string
	Arguments string
}

// TokenLogprob is one generated token with its natural-log probability and the
// most likely alternatives.
type TokenLogprob struct {
	ID      int32
	Bytes   []byte
	Logprob float64
	Top     []TokenLogprob // Top[i].Top is nil
}

// Finish ends a choice.
type Finish struct {
	Reason string // stop, length, tool_calls
	Stop   string // the client's stop string at which it ended; "": at none
	Usage  Usage

	LineLimit bool `json:",omitempty"` // the reason is length because of Request.MinIndent or DecodeTime
}

// Result is what a request cost so far, also beside an error; sums over its
// choices.
type Result struct {
	Usage
	Load    time.Duration // loading the model, 0 if it was resident
	Queue   time.Duration
	Prefill time.Duration
	Decode  time.Duration
	Total   time.Duration

	// Acquire is the time until the request had its model, also a resident one.
	Acquire time.Duration `json:"-"`

	// DraftTokens were verified by speculative decoding, and AcceptedTokens of them became output.
	DraftTokens, AcceptedTokens int
	// OverruledTokens counts the tokens that the model was nearly sure of and the grammar rejected.
	OverruledTokens int `json:",omitempty"`
	// FirstToken is when the first token arrived; zero if unknown. The first Delta can be much
	// later, as with a tool call that is sent whole.
	FirstToken time.Time `json:"-"`

	Saved Savings `json:",omitzero"`
}

// Savings is the prefill that the decode node did not have to do. Times are estimates: that node's
// measured prefill time for the tokens, less its wait for their KV. They are negative if the wait
// was longer, and 0 while its speed is unknown.
type Savings struct {
	PeerTokens    int     `json:"peer_tokens,omitempty"`   // of the cached tokens, from a peer's cache
	RemoteTokens  int     `json:"remote_tokens,omitempty"` // prefilled by a peer, so not counted as cached
	CacheSeconds  float64 `json:"cache_seconds,omitempty"` // by its own slots, RAM and disk
	PeerSeconds   float64 `json:"peer_seconds,omitempty"`
	RemoteSeconds float64 `json:"remote_seconds,omitempty"`
	// SharedWith names the node that computed the first layers of SharedTokens.
	SharedWith    string  `json:"shared_with,omitempty"`
	SharedTokens  int     `json:"shared_tokens,omitempty"`
	SharedSeconds float64 `json:"shared_seconds,omitempty"`
	HelperTokens  int     `json:"helper_tokens,omitempty"` // that node's part of SharedTokens, by layers
}

// Add adds the savings of another prompt.
func (s *Savings) Add(o Savings) {
	s.PeerTokens += o.PeerTokens
	s.RemoteTokens += o.RemoteTokens
	s.CacheSeconds += o.CacheSeconds
	s.PeerSeconds += o.PeerSeconds
	s.RemoteSeconds += o.RemoteSeconds
	s.SharedTokens += o.SharedTokens
	s.SharedSeconds += o.SharedSeconds
	s.HelperTokens += o.HelperTokens
	if o.SharedWith != "" {
		s.SharedWith = o.SharedWith
	}
}

// Usage counts tokens. CachedTokens of PromptTokens were not computed.
type Usage struct {
	PromptTokens     int
	CachedTokens     int
	CompletionTokens int
	ReasoningTokens  int
}

// ValidText drops bytes that are no UTF-8: a model may draw byte tokens that
// make none, and a client must never see them.
func ValidText(b []byte) string {
	if utf8.Valid(b) {
		return string(b)
	}
	out := make([]byte, 0, len(b))
	for len(b) > 0 {
		r, n := utf8.DecodeRune(b)
		if r != utf8.RuneError || n > 1 {
			out = append(out, b[:n]...)
		}
		b = b[n:]
	}
	return string(out)
}
