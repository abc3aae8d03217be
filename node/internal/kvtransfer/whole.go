package kvtransfer

import (
	"context"
	"time"

	"tandem/kvstore/block"
)

// wholePoll is how often a transfer looks for the report of a state that a peer is computing.
const wholePoll = 5 * time.Millisecond

// wholeParts names the parts of the whole-sequence state at the end of a transfer; nil if the source
// has none. Their number is known only from the source's report. A remote prefill may take as long
// as limit, and its report transferGraceMin longer.
func (w *kvWay) wholeParts(ctx context.Context, limit time.Duration) []block.ID {
	parts := func() []block.ID { return w.transfers.fleet.Router.StateParts(w.fetch.From, w.names, w.Tokens()) }
	if w.prefill == nil {
		return parts()
	}
	deadline := time.NewTimer(limit)
	defer deadline.Stop()
	for ended := w.prefill.ended; ; {
		if found := parts(); found != nil {
			return found
		}
		select {
		case <-ended:
			ended = nil
			deadline.Reset(transferGraceMin)
		case <-time.After(wholePoll):
		case <-deadline.C:
			return nil
		case <-w.prefill.ctx.Done():
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}
