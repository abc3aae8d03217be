// Package client speaks to one upstream server: it lists its models, and translates requests and
// responses. Ollama is addressed through its own API, because its OpenAI routes truncate prompts
// silently and drop most options. All others get OpenAI's, with their extensions.
package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"tandem/internal/clip"
	"tandem/internal/sockets"
	"tandem/node/internal/contract"
)

// Limits on what a server may send, in bytes, and on how long it may take.
const (
	headerMax  = 64 << 10
	refusalMax = 64 << 10
	listingMax = 8 << 20
	resultMax  = 32 << 20  // a batch of vectors, or a list of tokens
	eventMax   = 4 << 20   // one line of a stream
	outputMax  = 16 << 20  // text and tool calls of one request
	streamMax  = 256 << 20 // one stream, with its framing and logprobs

	connectTimeout = 5 * time.Second
	silenceTimeout = 30 * time.Minute // a long prefill on a CPU sends nothing
)

// Codes of errors that say more than their status.
const (
	// CodeUnreachable is a connection that failed or broke.
	CodeUnreachable = "upstream_unreachable"
	// CodeUnsupported is a request that this server cannot serve, though another replica may.
	CodeUnsupported = contract.CodeUnsupported
	codeFailed      = "upstream_error"
)

// Client is safe for concurrent use, except that only one goroutine may call Models.
type Client struct {
	name, url, key, via string
	salt                string // of the tenants' cache salts
	http                *http.Client
	heard               atomic.Int64 // Unix nanoseconds
	refused             refusals

	kind      Kind             // as last detected
	details   map[string]Model // what is costly to find out, by id and version
	poolLimit int              // see sgLangLimit
}

// New returns the client of the server at url, which lacks /v1. Each request carries via as its
// Via header and key as its only credential.
func New(network sockets.Network, name, url, key, via string) *Client {
	dialer := &net.Dialer{Timeout: connectTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3}}
	return &Client{name: name, url: url, key: key, via: via, salt: rand.Text(), http: &http.Client{
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{DialContext: sockets.DialContext(network, dialer), TLSHandshakeTimeout: connectTimeout, DisableCompression: true,
			MaxResponseHeaderBytes: headerMax, MaxIdleConnsPerHost: 64, IdleConnTimeout: 10 * time.Second},
	}}
}

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Heard is when the server last sent anything.
func (c *Client) Heard() time.Time { return time.Unix(0, c.heard.Load()) }

// response is the bounded body of a successful response. Its errors are fit for a client.
type response struct {
	client  *Client
	ctx     context.Context
	cancel  context.CancelCauseFunc
	silence *time.Timer
	header  http.Header
	body    io.ReadCloser
	left    int
}

// send posts body as JSON, or gets path if body is nil.
func (c *Client) send(ctx context.Context, path string, body any, limit int) (*response, error) {
	method, data := http.MethodGet, []byte(nil)
	if body != nil {
		var err error
		if data, err = json.Marshal(body); err != nil {
			return nil, err
		}
		method = http.MethodPost
	}
	r := &response{client: c, left: limit, body: http.NoBody}
	r.ctx, r.cancel = context.WithCancelCause(ctx)
	r.silence = time.AfterFunc(silenceTimeout, func() { r.cancel(c.failure("sent nothing for %v", silenceTimeout)) })
	req, err := http.NewRequestWithContext(r.ctx, method, c.url+path, bytes.NewReader(data))
	if err != nil {
		r.Close()
		return nil, c.failure("has an invalid URL")
	}
	// The empty Idempotency-Key is not sent; it permits a retry if an idle connection was just closed.
	req.Header = http.Header{"Content-Type": {"application/json"}, "User-Agent": {"tandem"}, "Via": {c.via}, "Idempotency-Key": nil}
	if c.key != "" {
		req.Header.Set("Authorization", "Bearer "+c.key)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		defer r.Close()
		return nil, r.broken(err)
	}
	if r.header, r.body = resp.Header, resp.Body; resp.StatusCode == http.StatusOK {
		return r, nil
	}
	defer r.Close()
	text, _ := io.ReadAll(io.LimitReader(r.body, refusalMax)) // the status suffices
	return nil, c.refusal(resp.StatusCode, text)
}

func (r *response) Read(p []byte) (int, error) {
	if r.left <= 0 {
		return 0, r.client.failure("sent a response that is too large")
	}
	n, err := r.body.Read(p[:min(len(p), r.left)])
	if r.left -= n; n > 0 {
		r.silence.Reset(silenceTimeout)
		r.client.heard.Store(time.Now().UnixNano())
	}
	if err != nil && err != io.EOF {
		err = r.broken(err)
	}
	return n, err
}

// Close also makes the server stop generating.
func (r *response) Close() {
	r.silence.Stop()
	_ = r.body.Close()
	r.cancel(nil)
}

// broken explains a transport error by its innermost cause, which names no address.
func (r *response) broken(err error) error {
	if r.ctx.Err() != nil {
		return context.Cause(r.ctx)
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		return r.client.Unreachable(dns.Err)
	}
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return r.client.Unreachable(r.client.quote(err.Error()))
}

// call is send for a response that is one JSON value.
func (c *Client) call(ctx context.Context, path string, body any, limit int, into any) error {
	r, err := c.send(ctx, path, body, limit)
	if err != nil {
		return err
	}
	return r.decode(path, into)
}

func (r *response) decode(path string, into any) error {
	defer r.Close()
	data, err := io.ReadAll(r)
	if err == nil && json.Unmarshal(data, into) != nil {
		return r.client.failure("did not respond to %s with the expected JSON", path)
	}
	return err
}

// Unreachable is the error of a connection that failed for a reason.
func (c *Client) Unreachable(reason string) *contract.Error {
	e := c.failure("is unreachable: %s", reason)
	e.Status, e.Code, e.RetryAfter = http.StatusServiceUnavailable, CodeUnreachable, time.Second
	return e
}

func (c *Client) failure(format string, args ...any) *contract.Error {
	return &contract.Error{Status: http.StatusBadGateway, Type: "server_error", Code: codeFailed, Message: "upstream " + c.name + " " + fmt.Sprintf(format, args...)}
}

func (c *Client) unsupported(m *Model, param, what string) *contract.Error {
	e := contract.BadRequest(param, "%s: upstream %s (%s) does not support %s; use another model", param, c.name, m.Kind, what)
	e.Code = CodeUnsupported
	return e
}

// quote makes a server's text fit for clients and logs. Some repeat the key that they were sent.
func (c *Client) quote(text string) string {
	if c.key != "" {
		text = strings.ReplaceAll(text, c.key, "(hidden)")
	}
	return clip.Text(strings.Join(strings.Fields(strings.ToValidUTF8(text, "?")), " "), 400)
}

// serverError has the fields of all servers' errors, which are the body itself or its "error".
type serverError struct {
	Message string          `json:"message"`
	Detail  json.RawMessage `json:"detail"` // FastAPI's
	Code    json.RawMessage `json:"code"`
	Tokens  int             `json:"n_prompt_tokens"` // llama-server's
	Context int             `json:"n_ctx"`
	Error   json.RawMessage `json:"error"`
}

func parseError(body []byte) (e serverError) {
	_ = json.Unmarshal(body, &e) // fields that cannot be read stay empty
	if e.Error != nil && json.Unmarshal(e.Error, &e.Message) != nil {
		_ = json.Unmarshal(bytes.Clone(e.Error), &e)
	}
	e.Message = cmp.Or(e.Message, string(e.Detail))
	return e
}

// overflow matches the servers' wordings of a prompt that does not fit.
var overflow = regexp.MustCompile(`(?i)(maximum|model's|exceeds the|greater than the|loaded with) context length|(available|max) context size|maximum (model|allowed) length|too large to process|max_(completion_)?tokens.*(too large|cannot be greater)`)

// refusal translates an error response. An error event in a stream has status 0.
func (c *Client) refusal(status int, body []byte) error {
	said := parseError(body)
	if status == 0 {
		if status, _ = strconv.Atoi(string(said.Code)); status < 400 || status > 599 {
			status = http.StatusInternalServerError
		}
	}
	text := cmp.Or(c.quote(said.Message), http.StatusText(status))
	e := c.failure("responded with status %d: %s", status, text)
	switch {
	case status < http.StatusBadRequest:
		e = c.failure("responded with status %d; redirects are not followed, so give --upstream the final URL", status)
	case status == http.StatusUnauthorized, status == http.StatusForbidden:
		e = c.failure("refused this node with status %d; check --upstream-key", status)
	case said.Context > 0 && said.Tokens >= said.Context:
		e = contract.ContextExceeded(said.Tokens, said.Context)
	case overflow.MatchString(said.Message): // agents shorten their conversation on these words
		e = contract.BadRequest("messages", "prompt is too long for this model's maximum context length; upstream %s says: %s", c.name, text)
		e.Code = contract.CodeContextExceeded
	case noVision.MatchString(said.Message):
		e = contract.BadRequest("", "%s", e.Message)
		e.Code = codeNoVision
	case status == http.StatusTooManyRequests, status == http.StatusServiceUnavailable:
		e = contract.Busy(status, time.Second, "%s", e.Message)
	case status == http.StatusNotImplemented, status == http.StatusNotFound, status == http.StatusMethodNotAllowed:
		e.Status, e.Type, e.Code = http.StatusBadRequest, "invalid_request_error", CodeUnsupported
	case status < http.StatusInternalServerError:
		e = contract.BadRequest("", "%s", e.Message)
	}
	return e
}

// HasCode reports whether err is a contract.Error with a code.
func HasCode(err error, code string) bool {
	e, ok := errors.AsType[*contract.Error](err)
	return ok && e.Code == code
}
