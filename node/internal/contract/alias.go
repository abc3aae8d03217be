package contract

import "context"

// Choice is the model of an alias that a request is given to.
type Choice struct {
	Model  string
	Reason string // why the models before it in the list were passed over; "" for the first
	// Waking reports whether the request waits for a node to wake, and would go to another model
	// if that fails.
	Waking func() bool
	// Optional is for Request.Optional.
	Optional []string
	// Whole forbids truncating the conversation, because another model may fit it.
	Whole bool
	// MayNotFit says that the model has to load before it can tell whether the prompt fits, and
	// that another would take over if it does not. The response must not begin until then.
	MayNotFit bool
}

// Needs are what a request asks of the model of an alias.
type Needs struct {
	Capabilities []string // of VisionCapability, ToolsCapability and ThinkingCapability
	Context      int      // Ollama's num_ctx, which limits each model's; 0: none
	Bytes        int      // of the request, which has hardly more tokens than that
	Truncate     bool     // it has a conversation that may be truncated
}

type needsKey struct{}

// WithNeeds records the needs of a request for an alias.
func WithNeeds(ctx context.Context, needs Needs) context.Context {
	return context.WithValue(ctx, needsKey{}, needs)
}

// NeedsOf returns the needs of WithNeeds, or none.
func NeedsOf(ctx context.Context) Needs {
	needs, _ := ctx.Value(needsKey{}).(Needs)
	return needs
}

// Limits are what a model is known to be unable to do.
type Limits struct {
	Context int      // the longest; 0: not known
	Lacks   []string // capabilities
}

// Attempt is a request for an alias with one Choice. It becomes final with the first byte that
// its client gets.
type Attempt interface {
	Run(ctx context.Context) error
	// Abandon keeps the attempt from sending anything, and reports false if it is too late for
	// that. It may be called at any time, and repeatedly.
	Abandon() bool
	// Final is closed when it is too late.
	Final() <-chan struct{}
}
