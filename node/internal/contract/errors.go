package contract

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"tandem/internal/clip"
)

// Error is a refusal or failure as the client sees it. Message names the field,
// the value and what is allowed; it never holds a path of this machine.
type Error struct {
	Status     int           // HTTP status
	Type       string        // OpenAI's error type: invalid_request_error, ...
	Code       string        // machine-readable; "" if there is none
	Param      string        // the field; "" if none
	Message    string        // one sentence, for people
	RetryAfter time.Duration // with 429 and 503
}

func (e *Error) Error() string { return e.Message }

// BadRequest is a 400 that names the field at fault.
func BadRequest(param, format string, args ...any) *Error {
	return &Error{Status: http.StatusBadRequest, Type: "invalid_request_error", Param: param, Message: fmt.Sprintf(format, args...)}
}

// NotSaved is a 507 for a change that is not on disk.
func NotSaved(format string, args ...any) *Error {
	return &Error{Status: http.StatusInsufficientStorage, Type: "server_error", Code: "not_saved", Message: fmt.Sprintf(format, args...)}
}

// NotFound is a 404 for a model.
func NotFound(model string) *Error {
	return &Error{Status: http.StatusNotFound, Type: "invalid_request_error", Code: "model_not_found", Param: "model",
		Message: fmt.Sprintf("model %q was not found; `tandem pull` gets models, `tandem models` lists them", clip.Text(model, 100))}
}

// CodeContextExceeded is the code of a prompt that does not fit.
const CodeContextExceeded = "context_length_exceeded"

// CodeUnsupported is the code of a request that an upstream cannot serve, though another may.
const CodeUnsupported = "upstream_unsupported"

// CodeNotHead is the code of a node that is not, or no longer, the head of a model's pipeline.
const CodeNotHead = "not_pipeline_head"

// IsNotHead reports whether err is a refusal with CodeNotHead.
func IsNotHead(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Code == CodeNotHead
}

// ContextExceeded is the 400 for a prompt that does not fit. Agents know by these words,
// those of Anthropic's and OpenAI's API, that they have to shorten the conversation.
func ContextExceeded(tokens, limit int) *Error {
	return &Error{Status: http.StatusBadRequest, Type: "invalid_request_error", Code: CodeContextExceeded, Param: "messages",
		Message: fmt.Sprintf("prompt is too long: %d tokens > %d maximum. This model's maximum context length is %d tokens, of which at least one is kept for the answer", tokens, limit, limit)}
}

// Busy is a 429 or 503 with the time after which a retry makes sense.
func Busy(status int, retry time.Duration, format string, args ...any) *Error {
	return &Error{Status: status, Type: "server_error", Code: "overloaded", RetryAfter: retry, Message: fmt.Sprintf(format, args...)}
}
