package rpc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/models"
	"tandem/xfer"
)

// LostError says that the node that computed an answer is gone, or gives it up.
type LostError struct {
	Node         member.ID
	Err          error
	Code         string // of its Response.Moved
	EngineFailed bool   // its engine failed; the node itself is there
}

// DeclinedError is why another node cannot answer, in its own words.
type DeclinedError string

// PullingError is why a node is not ready, or has no model yet: the start gets it.
type PullingError struct{ Ref string }

// MovedStopping is told to a node whose request this one gives back.
const MovedStopping = "the node is stopping"

// CodeNotFinite is the error code of a request for which a model computed NaN or an infinity.
const CodeNotFinite = "not_finite"

// EngineFailure is the error of a request that had begun. The end of the caller's
// context is told as its cause, an API error as it is, everything else as an error of the engine.
func EngineFailure(ctx context.Context, err error) error {
	var known *contract.Error
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, &known):
		return err
	case errors.Is(err, engine.ErrNotFinite):
		return WithStatus(http.StatusInternalServerError, CodeNotFinite, fmt.Errorf("%w; change the prompt, or use another quantization of the model", err))
	}
	return fmt.Errorf("the engine failed: %w", err)
}

// RaftRefusal is what a client sees of a change that did not come about.
func RaftRefusal(err error) error {
	var none *quorum.NoQuorumError
	var invalid *quorum.InvalidError
	switch {
	case errors.As(err, &invalid):
		return contract.BadRequest(invalid.Field, "%s", invalid.Error())
	case errors.Is(err, quorum.ErrHasQuorum):
		return WithStatus(http.StatusConflict, "has_quorum", err)
	case errors.As(err, &none), errors.Is(err, context.DeadlineExceeded), errors.Is(err, quorum.ErrBusy), errors.Is(err, quorum.ErrClosed), errors.Is(err, quorum.ErrUncertain):
		return contract.Busy(http.StatusServiceUnavailable, 5*time.Second, "%s", err.Error())
	}
	return err
}

// ExceedsContext reports whether err is a context_length_exceeded refusal.
func ExceedsContext(err error) bool {
	e, ok := errors.AsType[*contract.Error](err)
	return ok && e.Code == "context_length_exceeded"
}

func (e *LostError) Error() string { return fmt.Sprintf("node %s: %v", e.Node.Short(), e.Err) }

func (e *LostError) Unwrap() error { return e.Err }

func (e DeclinedError) Error() string { return string(e) }

// Retryable tells whether a refusal is the node's and not the request's.
func Retryable(err error) bool {
	var lost *LostError
	var known *contract.Error
	err = Refusal("", err)
	switch {
	case errors.As(err, &lost):
		return true
	case errors.As(err, &known):
		return known.Status >= http.StatusInternalServerError || known.Status == http.StatusTooManyRequests
	}
	return false
}

// Disconnected tells whether a connection was lost, and perhaps not the node behind it.
func Disconnected(err error) bool {
	var lost *xfer.PeerLostError
	return errors.As(err, &lost)
}

// LostOr is the cause of ctx if that has ended, else the loss of a node.
func LostOr(ctx context.Context, node member.ID, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return &LostError{Node: node, Err: err}
}

// MeantModel finds which models of a list a short name means; "": none. The error is
// that there are several.
func MeantModel(name string, list []string) (string, error) {
	full, err := models.Meant(name, list)
	var several *models.AmbiguousError
	if err != nil && !errors.As(err, &several) {
		return "", nil
	}
	return full, err
}

func (e *PullingError) Error() string { return fmt.Sprintf("model %s is being pulled", e.Ref) }

// Matches tells whether a request names that model.
func (e *PullingError) Matches(name string) bool {
	full, err := MeantModel(name, []string{e.Ref})
	return name == e.Ref || err == nil && full != ""
}

// codeStopping is, like contract.CodeNotHead, the code of a refusal that is no fault of its node.
const codeStopping = "stopping"

// LeadsPipeline is in the text of contract.CodeNotHead, by which older nodes recognize it.
const LeadsPipeline = "leads the pipeline of"

// Stopping is the Response of a node that gives a request back.
func Stopping() Response { return Response{Moved: MovedStopping, Code: codeStopping} }

// Lost is the error for a Response with Moved. Older nodes send no code, so their text stands in.
func (r Response) Lost(node member.ID) *LostError {
	switch {
	case r.Code != "":
	case r.Moved == MovedStopping:
		r.Code = codeStopping
	case strings.Contains(r.Moved, LeadsPipeline):
		r.Code = contract.CodeNotHead
	}
	return &LostError{Node: node, Err: DeclinedError(r.Moved), Code: r.Code}
}

const codeRemoved = "model_removed"

// Removed is the refusal of a node whose model was deleted after a request was placed there.
func Removed(model, node string) error {
	refusal := contract.Busy(http.StatusServiceUnavailable, time.Second, "model %s was removed from node %s during the request", model, node)
	refusal.Code = codeRemoved
	return refusal
}

// IsRemoved reports whether err is from Removed, on this node or on a peer.
func IsRemoved(err error) bool {
	e, ok := errors.AsType[*contract.Error](err)
	return ok && e.Code == codeRemoved
}

// IsNodeFault tells whether a node could not load a model, or its engine broke. Else it is gone,
// stops, or has no place, which its reports tell.
func IsNodeFault(err error) bool {
	var lost *LostError
	var said DeclinedError
	var known *contract.Error
	var full *engine.QueueFullError
	switch {
	case errors.As(err, &lost) && lost.Code != "":
		return false
	case errors.As(err, &said):
		return true
	case errors.As(err, &lost):
		return lost.EngineFailed
	}
	return !errors.As(err, &known) && !errors.As(err, &full) && !errors.Is(err, engine.ErrClosed)
}

// Declined tells why a model cannot be used here now. That too many wait for a place is no
// fault of this node, or it would get no requests for minutes. All else is its trouble:
// another one may be able to.
func Declined(model string, err error) Response {
	var full *engine.QueueFullError
	if errors.As(err, &full) || IsPaused(err) {
		return Response{Refused: AsAPIError(model, err)}
	}
	if contract.IsNotHead(err) {
		return Response{Moved: err.Error(), Code: contract.CodeNotHead}
	}
	return Response{Moved: err.Error()}
}

// AsAPIError is what a client would be told of an error; nil for nil.
func AsAPIError(model string, err error) *contract.Error {
	if err == nil {
		return nil
	}
	var known *contract.Error
	if errors.As(Refusal(model, err), &known) {
		return known
	}
	return &contract.Error{Status: 503, Type: "server_error", Code: "unavailable", Message: err.Error()}
}
