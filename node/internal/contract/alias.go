package contract

import "context"

// Choice is the model of an alias that a request is given to.
type Choice struct {
	Model  string
	Reason string // why the models before it in the list were passed over; "" for the first
	// Waking reports whether the request waits for a node to wake, and would go to another model
	// if that fails.
	Waking func() bool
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
