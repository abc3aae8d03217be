package api

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"tandem/node/internal/contract"
)

// The outcomes. Every request has exactly one, so they add up to the requests.
const (
	OutcomeStop      Outcome = "stop"
	OutcomeLength    Outcome = "length"
	OutcomeToolCalls Outcome = "tool_calls"
	OutcomeCancelled Outcome = "cancelled" // the client left, or stopped reading
	OutcomeError     Outcome = "error"     // the node failed
	OutcomeRejected  Outcome = "rejected"  // refused: the request's fault, or the node is full
)

// meter measures one request as its output passes. It belongs to the goroutine
// that calls the sink.
type meter struct {
	now       func() time.Time
	start     time.Time
	first     time.Time
	last      []time.Time // by choice
	intervals Intervals
	reasons   map[string]bool
}

func newMeter(now func() time.Time) *meter {
	return &meter{now: now, start: now(), reasons: map[string]bool{}}
}

// output notes that a choice has put something out.
func (m *meter) output(choice int) {
	now := m.now()
	if m.first.IsZero() {
		m.first = now
	}
	for len(m.last) <= choice {
		m.last = append(m.last, time.Time{})
	}
	if last := m.last[choice]; !last.IsZero() {
		m.intervals.Add(now.Sub(last))
	}
	m.last[choice] = now
}

func (m *meter) finish(f Finish) { m.reasons[f.Reason] = true }

// record completes r with what was measured. firstToken is Result.FirstToken.
func (m *meter) record(r *RequestRecord, firstToken time.Time) {
	r.Total = m.now().Sub(m.start)
	r.Intervals = m.intervals
	if first := cmp.Or(firstToken, m.first); !first.IsZero() {
		r.TTFT = first.Sub(m.start)
	}
}

// outcome is how a request ended: with several choices, the reason that says most.
func (m *meter) outcome(ctx context.Context, accepted bool, err error) Outcome {
	if err != nil {
		return failedOutcome(ctx, accepted, err)
	}
	for _, o := range []Outcome{OutcomeToolCalls, OutcomeLength} {
		if m.reasons[string(o)] {
			return o
		}
	}
	return OutcomeStop
}

func failedOutcome(ctx context.Context, accepted bool, err error) Outcome {
	e, cause := asError(err), context.Cause(ctx)
	switch {
	case !accepted && e.Code == contract.CodeContextExceeded: // Codex hangs up as soon as it reads this refusal
		return OutcomeRejected
	case e.Status == statusClientGone, cause != nil && asError(cause).Status == statusClientGone:
		return OutcomeCancelled
	case !accepted && (e.Status < 500 || e.Status == http.StatusServiceUnavailable):
		return OutcomeRejected
	}
	return OutcomeError
}

// errorCode names the error of a rejected or failed request. The message is left out, because
// it can quote the request.
func errorCode(o Outcome, err error) string {
	if o != OutcomeRejected && o != OutcomeError {
		return ""
	}
	e := asError(err)
	return cmp.Or(e.Code, e.Type)
}
