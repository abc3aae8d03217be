// Package rpc holds the conventions of calls to a node: JSON framing between peers, the
// errors that decide about failover, and the one table from errors to API responses.
package rpc

import (
	"encoding/json"
	"io"
	"time"

	"tandem/cluster/member"
	"tandem/internal/story"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/xfer"
)

// Limits of messages between nodes, in bytes of JSON.
const (
	RequestMax  = 32 << 20 // a prompt of a million tokens with its grammar
	ResponseMax = 1 << 20  // one token with all its alternatives
)

// Response is one message of the node that computes: accepted or refused first, then
// tokens, the first of them with what its prompt cost, and at the end the result; moved
// instead of it says that somebody else has to go on.
type Response struct {
	Accepted bool            `json:"accepted,omitempty"`
	Prefill  string          `json:"prefill,omitempty"` // with Accepted: the node that computes most of the prompt, if another one does
	Reason   string          `json:"reason,omitempty"`  // with Accepted: how the prompt's KV comes there, in words
	Refused  *contract.Error `json:"refused,omitempty"`
	Load     time.Duration   `json:"load,omitempty"` // with Accepted: how long it waited for its model to be loaded
	Token    *engine.Output  `json:"token,omitempty"`
	Result   *engine.Result  `json:"result,omitempty"`
	Failed   string          `json:"failed,omitempty"` // with Result: what went wrong
	Moved    string          `json:"moved,omitempty"`
	Code     string          `json:"code,omitempty"` // with Moved, unless the node is at fault
	// Paused accompanies Moved if the node hands the sequence over. It still has the KV, and takes
	// the sequence back if need be.
	Paused bool `json:"paused,omitempty"`
	// Crash accompanies Failed if the node can continue after reloading the model. It overrides
	// Moved, which is then set for older nodes.
	Crash *engine.CrashError `json:"crash,omitempty"`
	// NotFinite accompanies Failed for engine.ErrNotFinite.
	NotFinite bool `json:"not_finite,omitempty"`
	// Pipeline accompanies Accepted if the model is split across nodes.
	Pipeline *contract.Pipeline `json:"pipeline,omitempty"`
	// Saved accompanies Result, except from older nodes.
	Saved contract.Savings `json:"saved,omitzero"`
	// KV accompanies Saved, and ModelWait, the wait for memory before Load, accompanies Accepted. They
	// serve the request's story. Older nodes send neither.
	KV        *story.KV     `json:"kv,omitempty"`
	ModelWait time.Duration `json:"model_wait,omitempty"`
	// Better replaces Accepted if the sequence was still queued and should move to that node. It is sent
	// only if the call allowed it.
	Better member.ID `json:"better,omitempty"`
	// Progress comes alone, before the first token, and only if the call asked for it.
	Progress *contract.Progress `json:"progress,omitempty"`
}

// NoDiskService names the service for a request that may have opted out of the disk tier.
// Older nodes would ignore the field, but refuse the unknown service, so the opt-out holds
// even when placement relied on an outdated report.
func NoDiskService(service string, noDiskCache bool) string {
	if noDiskCache {
		return service + "/nodisk"
	}
	return service
}

func ReadJSON(r io.Reader, limit int, v any) error {
	data, err := xfer.ReadMessage(r, limit)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, v)
}

func WriteJSON(s *xfer.Stream, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return xfer.WriteMessage(s, data)
}
