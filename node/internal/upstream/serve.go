package upstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/node/internal/upstream/client"
	"tandem/xfer"
)

// Service is the stream on which a node sends one call to the owner of an upstream.
const Service = "upstream"

// Operations of a call.
const (
	opGenerate   = "generate"
	opCount      = "count"
	opEmbed      = "embed"
	opTokenize   = "tokenize"
	opDetokenize = "detokenize"
	opShow       = "show"
)

// call names a server only by its name in the owner's settings, so no caller chooses an address.
type call struct {
	Op, Upstream, Model string
	Tenant              string
	Priority            int
	// Estimates in tokens: the prompt, its part that the server has, and the response.
	Tokens, Cached, Expected int
	// The hashes of the prompt and of its longest known prefix.
	Prompt, Extends uint64
	// Probe marks a request that only measures the server; see probe.go.
	Probe bool `json:",omitempty"`

	Request *contract.Request        `json:",omitempty"`
	Given   []string                 // see contract.Given
	Embed   *contract.EmbedRequest   `json:",omitempty"`
	Text    string                   `json:",omitempty"`
	Options contract.TokenizeOptions `json:",omitzero"`
	IDs     []int32                  `json:",omitempty"`
}

// reply is one message to the entry node: output, or at last the result.
type reply struct {
	Accepted *contract.Accepted `json:",omitempty"` // with the first output
	Choice   int                `json:",omitempty"`
	Delta    *contract.Delta    `json:",omitempty"`
	Finish   *contract.Finish   `json:",omitempty"`
	Result   *result            `json:",omitempty"`
	Error    *contract.Error    `json:",omitempty"` // with Result
}

// result has the fields of all operations.
type result struct {
	contract.Result
	Vectors contract.Vectors        `json:",omitempty"`
	Tokens  []contract.TextToken    `json:",omitempty"`
	Text    string                  `json:",omitempty"` // of tokens; else a chat template, or the warning of opEmbed
	Model   *contract.UpstreamModel `json:",omitempty"`
}

// send runs a call on the node that owns its upstream.
func (u *Upstreams) send(ctx context.Context, owner member.Member, c *call, out contract.Sink) (result, error) {
	if string(owner.ID) == u.env.ID {
		return u.run(ctx, u.env.ID, c, out)
	}
	if err := u.fleet.Sleepers.Wake(ctx, owner.ID); err != nil {
		return result{}, err
	}
	s, err := u.mesh.Link.OpenBound(ctx, owner.ID, Service)
	if err == nil {
		defer s.Close()
		err = rpc.WriteJSON(s, c)
	}
	for err == nil {
		var r reply
		var refused error // by the client
		if err = rpc.ReadJSON(s, rpc.RequestMax, &r); err == nil && r.Accepted != nil && out != nil {
			out.Accepted(*r.Accepted)
		}
		switch {
		case err != nil:
		case r.Result != nil && r.Error != nil:
			return *r.Result, r.Error
		case r.Result != nil:
			return *r.Result, nil
		case out == nil || r.Choice < 0 || r.Choice >= max(len(c.Request.Prompts), 1)*c.Request.N:
			err = errors.New("unexpected output")
		case r.Delta != nil:
			refused = out.Delta(r.Choice, *r.Delta)
		case r.Finish != nil:
			refused = out.Finish(r.Choice, *r.Finish)
		}
		if refused != nil {
			return result{}, refused
		}
	}
	u.env.Log.Debug("a call to an upstream's node failed", "node", owner.Name, "error", err)
	lost := unavailable("node %s, which has upstream %s, is unreachable; try again", owner.Name, c.Upstream)
	lost.Code = client.CodeUnreachable
	return result{}, cause(ctx, lost)
}

func unavailable(format string, args ...any) *contract.Error {
	e := contract.Busy(http.StatusServiceUnavailable, 5*time.Second, format, args...)
	e.Code = "upstream_down"
	return e
}

// Serve runs the call of a peer.
func (u *Upstreams) Serve(ctx context.Context, s *xfer.Stream) error {
	var c call
	if err := rpc.ReadJSON(s, rpc.RequestMax, &c); err != nil {
		return err
	}
	if err := c.received(); err != nil {
		return err
	}
	u.env.Running.Add(1)
	defer u.env.Running.Add(-1)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(u.env.Requests, func() { cancel(unavailable("node %s is stopping", u.env.Config.Name)) })()
	res, err := u.run(ctx, string(s.Peer()), &c, &peerSink{stream: s})
	return rpc.WriteJSON(s, reply{Result: &res, Error: rpc.AsAPIError(c.Model, err)})
}

// received checks a peer's call, and restores the nil values that JSON turned into null.
func (c *call) received() error {
	r := c.Request
	switch needs := c.Op == opGenerate || c.Op == opCount; {
	case c.Op == opEmbed && c.Embed == nil, needs && r == nil:
		return fmt.Errorf("the call %q lacks its request", c.Op)
	case r == nil:
		return nil
	case slices.ContainsFunc(r.Images, func(i contract.Image) bool { return i.Image == nil || i.Marker == "" }):
		return errors.New("the call has an empty image")
	}
	r.N = max(r.N, 1)
	schemas := []*json.RawMessage{&r.Format.Schema}
	for i := range r.Tools {
		schemas = append(schemas, &r.Tools[i].Parameters)
	}
	for _, schema := range schemas {
		if string(*schema) == "null" {
			*schema = nil
		}
	}
	return nil
}

type peerSink struct {
	stream   *xfer.Stream
	accepted *contract.Accepted // not sent yet
}

func (p *peerSink) Accepted(a contract.Accepted) { p.accepted = &a }

func (p *peerSink) Delta(choice int, d contract.Delta) error {
	return p.send(reply{Choice: choice, Delta: &d})
}

func (p *peerSink) Finish(choice int, f contract.Finish) error {
	return p.send(reply{Choice: choice, Finish: &f})
}

func (p *peerSink) send(r reply) error {
	r.Accepted, p.accepted = p.accepted, nil
	return rpc.WriteJSON(p.stream, r)
}

// run runs a call on a server of this node.
func (u *Upstreams) run(ctx context.Context, entry string, c *call, out contract.Sink) (res result, err error) {
	s := u.server(c.Upstream)
	if s == nil {
		return res, unavailable("node %s no longer has upstream %s", u.env.Config.Name, c.Upstream)
	}
	m, err := s.model(ctx, c.Model)
	if errors.Is(err, errUnlisted) {
		err = notFound(c.Upstream, c.Model)
	}
	if err != nil {
		return res, err
	}
	switch c.Op {
	case opShow:
		res.Model, res.Text = &m.UpstreamModel, m.Template
	case opTokenize:
		res.Tokens, err = s.client.Tokenize(ctx, m, c.Text, c.Options)
	case opDetokenize:
		res.Text, err = s.client.Detokenize(ctx, m, c.IDs)
	case opGenerate, opCount, opEmbed:
		res, err = s.compute(ctx, m, entry, c, out)
	default:
		return res, unavailable("node %s cannot %s with an upstream; upgrade it", u.env.Config.Name, c.Op)
	}
	if client.HasCode(err, client.CodeUnreachable) || client.HasCode(err, client.CodeUnsupported) { // or it has lost the model
		s.nextCheck()
	}
	return res, err
}

func notFound(upstream, model string) error {
	e := contract.NotFound(model)
	if e.Message = fmt.Sprintf("upstream %s has no model %q; `tandem models` lists them", upstream, model); model == "" {
		e.Message = fmt.Sprintf("upstream %s does not have exactly one model; name one in --upstream-replica", upstream)
	}
	return e
}

// compute runs a call that takes a slot.
func (s *server) compute(ctx context.Context, m *client.Model, entry string, c *call, out contract.Sink) (res result, err error) {
	sl, err := s.enqueue(m, c, entry)
	if err != nil {
		return res, err
	}
	defer sl.release()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(sl.alive, func() { cancel(context.Cause(sl.alive)) })()
	queued, err := sl.wait(ctx)
	switch {
	case err != nil:
	case c.Op == opCount:
		res.PromptTokens, err = s.client.Count(ctx, m, c.Request)
	case c.Op == opEmbed:
		var embedded contract.EmbedResult
		embedded, err = s.client.Embed(ctx, m, c.Embed)
		res.Vectors, res.Text = embedded.Vectors, embedded.Placed.Warning
		res.PromptTokens, res.Prefill = embedded.PromptTokens, time.Since(sl.began)
	default:
		res.Result, err = s.client.Generate(ctx, m, c.Request, c.Given, slotSink{out, sl})
	}
	res.Queue = queued
	loads := c.Op == opGenerate && c.Request.LoadOnly
	if err == nil && (!m.Loaded || loads) { // the list is outdated
		s.nextCheck()
	}
	if err == nil && (m.Loaded || res.Load > 0) && !loads && c.Op != opCount { // a load must not count as prefill
		sl.measure(res.Result)
	}
	return res, err
}

// slotSink tells the queue of the first output.
type slotSink struct {
	contract.Sink
	slot *slot
}

func (s slotSink) Accepted(a contract.Accepted) {
	s.slot.prefilled()
	s.Sink.Accepted(a)
}
