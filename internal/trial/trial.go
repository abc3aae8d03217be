// Package trial defines /admin/bench, with which `tandem bench --cluster` has a node run one
// timed request from a KV source of its choice. Trials change no setting and count as no usage.
package trial

import (
	"context"
	"sync"
)

const (
	// Tenant owns the KV blocks of all trials. No API key has it.
	Tenant = "cluster-bench"
	// LabelPrefix begins the label of a trial's sequence, on every node.
	LabelPrefix = Tenant + "-"
)

// KV sources. All but Routed run on the node that was asked.
const (
	Routed  = "routed"  // the scheduler chooses the node and the source
	Auto    = "auto"    // the scheduler chooses the source
	Local   = "local"   // this node's cache, and prefill of the rest
	Disk    = "disk"    // Local, after the tenant's blocks were dropped from RAM
	Fetched = "fetched" // the cache of the node From
	Remote  = "remote"  // prefill on the node From
	Shared  = "shared"  // prefill together with the node From
)

// Request is the body of POST /admin/bench. The response is an event stream of Event.
type Request struct {
	Model     string  `json:"model"`
	Prompt    []int32 `json:"prompt"`
	Generate  int     `json:"generate"`
	Context   int     `json:"context,omitempty"` // to which an automatic context should grow
	Source    string  `json:"source"`
	From      string  `json:"from,omitempty"`      // a node's id
	Transport string  `json:"transport,omitempty"` // "": the fastest
	// Isolated bypasses the engine's slots, and ends only when the blocks are stored.
	Isolated bool `json:"isolated,omitempty"`
	// DiskCache lets nodes write the blocks to disk.
	DiskCache bool `json:"disk_cache,omitempty"`
}

// Event is an output, or ends the stream with a result or an error.
type Event struct {
	Seconds float64 `json:"seconds,omitempty"` // of an output, since the request began
	Result  *Result `json:"result,omitempty"`
	Error   string  `json:"error,omitempty"`
}

// Result says what a trial did, which may differ from what was asked.
type Result struct {
	TTFT         float64 `json:"ttft_seconds"` // without loading the model
	Node         string  `json:"node"`         // the name of the decode node
	Prefill      string  `json:"prefill"`      // "local", or the name of the prefill node
	CachedTokens int     `json:"cached_tokens"`
	KV
}

// KV is where the KV of a trial's prompt came from. It is empty for Routed.
type KV struct {
	BlockTokens int    `json:"block_tokens,omitempty"`
	RAMBlocks   int    `json:"ram_blocks,omitempty"`
	DiskBlocks  int    `json:"disk_blocks,omitempty"`
	PeerBlocks  int    `json:"peer_blocks,omitempty"`
	Transport   string `json:"transport,omitempty"`
	PeerError   string `json:"peer_error,omitempty"`
	// PageCache says that the operating system may have had the disk blocks in memory.
	PageCache bool `json:"page_cache,omitempty"`
	// Estimates are the sources that the scheduler compared, its choice first.
	Estimates []Estimate `json:"estimates,omitempty"`
}

// Estimate is the time that the scheduler expects of Local, Fetched, Remote or Shared.
type Estimate struct {
	Source    string  `json:"source"`
	From      string  `json:"from,omitempty"`
	Transport string  `json:"transport,omitempty"`
	Seconds   float64 `json:"seconds"`
}

// Info is the response to GET /admin/bench?model=.
type Info struct {
	Model string `json:"model"` // the canonical name, or that of the default model
	// LoadedAs is the name under which the node has loaded its engine; "" if it has none.
	LoadedAs string `json:"loaded_as,omitempty"`
	// Roots are the ids with which /admin/kv/evict removes the tenant's blocks of the model:
	// one for each KV format in the cluster.
	Roots []string `json:"roots"`
}

// Runner is the node behind the route.
type Runner interface {
	Info(ctx context.Context, model string) (Info, error)
	// Run calls output for each piece of text, and stops if that fails.
	Run(ctx context.Context, r Request, output func(seconds float64) error) (Result, error)
}

// Control carries a trial along the request path of its node, and collects what happens there.
type Control struct {
	Request
	// Stored is closed when the sequence exports no more blocks; nil without a prefix cache.
	Stored <-chan struct{}

	mu sync.Mutex
	kv KV
}

// Record changes the collected facts, and returns them.
func (c *Control) Record(change func(*KV)) KV {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(&c.kv)
	return c.kv
}

type controlKey struct{}

// With returns a context whose request stays on this node and follows c.
func With(ctx context.Context, c *Control) context.Context {
	return context.WithValue(ctx, controlKey{}, c)
}

// Of returns nil for an ordinary request.
func Of(ctx context.Context) *Control {
	c, _ := ctx.Value(controlKey{}).(*Control)
	return c
}
