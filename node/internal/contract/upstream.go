package contract

import (
	"context"
	"time"
)

type givenKey struct{}

// WithGiven records the fields that the client of a request set, as a Modelfile calls them. An
// upstream server applies its own defaults to the others.
func WithGiven(ctx context.Context, fields []string) context.Context {
	return context.WithValue(ctx, givenKey{}, append([]string{}, fields...))
}

// Given returns the fields of WithGiven, or nil, which stands for all.
func Given(ctx context.Context) []string {
	fields, _ := ctx.Value(givenKey{}).([]string)
	return fields
}

// Upstream is another inference server, as its node reports it to peers. It has neither the
// server's address nor its key.
type Upstream struct {
	Name string `json:"name"`
	// Server is equal for upstreams of several nodes that are the same server.
	Server  string    `json:"server"`
	Kind    string    `json:"kind,omitempty"`    // such as vLLM; "" before the first contact
	Problem string    `json:"problem,omitempty"` // why its last health check failed
	Since   time.Time `json:"since"`             // when it last came up or went down
	// Replicas maps its models to the models that they are declared replicas of. The key ""
	// stands for its only model.
	Replicas map[string]string `json:"replicas,omitempty"`
	Models   []UpstreamModel   `json:"models,omitempty"` // as last listed, also while it is down
}

// UpstreamModel is a model of an upstream. Its name lacks the upstream's.
type UpstreamModel struct {
	Model
	Slots int // concurrent requests
	// Lacks are the capabilities that it is known not to have. Servers do not report all that it has.
	Lacks []string `json:",omitempty"`
}

// UpstreamLoad is the load and measured speed of an UpstreamModel that has had requests.
type UpstreamLoad struct {
	Upstream string `json:"upstream"`
	Model    string `json:"model"`
	// Work is by the id of the entry node, which knows its own share sooner than any report.
	Work     map[string]UpstreamWork `json:"work,omitempty"`
	QueueMax int                     `json:"queue_max,omitempty"`

	PrefillRate float64 `json:"prefill_rate,omitempty"` // tokens/s
	TokenMs     float64 `json:"token_ms,omitempty"`     // between the tokens of a single stream
	SlotMs      float64 `json:"slot_ms,omitempty"`      // that a request keeps its slot
	// Unconfirmed says that PrefillRate is from one request, which may have included a load.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// Prompts are the hashes of its last prompts, so that a conversation can change its entry node.
	Prompts []uint64 `json:"prompts,omitempty"`
}

// UpstreamWork counts running and queued requests, and the prompt tokens that they still need.
type UpstreamWork struct {
	Requests int `json:"requests"`
	Tokens   int `json:"tokens,omitempty"`
}
