package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/models"
	"tandem/xfer"
)

// movedStopping is told to a node whose request this one gives back.
const movedStopping = "the node is stopping"

// serveGenerate computes one choice for another node. It ends with the stream.
func (n *Node) serveGenerate(ctx context.Context, s *xfer.Stream) error {
	data, err := xfer.ReadMessage(s, callMax)
	if err != nil {
		return err
	}
	c, err := decodeCall(data)
	if err != nil {
		return err
	}
	n.running.Add(1)
	defer n.running.Add(-1)
	send := func(p answerPart) error { return writeJSON(s, p) }
	if n.stopping.Err() != nil {
		return send(answerPart{Moved: movedStopping})
	}
	// What this node gives up at its end, the other one takes back.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(n.requests, func() { cancel(errMoved) })()

	shared, leave := n.peers.forwarded.join(c)
	defer leave()
	u := &use{node: n, shared: shared}
	defer func() { u.release(c.KeepAlive) }()
	loaded, err := n.engineFor(ctx, u, c)
	if err != nil {
		return send(notTaken(c.Model, err))
	}
	part := answerPart{Accepted: true, Load: u.loadTime()}
	seq, err := n.submitHere(ctx, u.model, loaded, c.Request, true, func(b *sequenceBlocks) { part.Prefill, part.Reason = b.told() })
	if err != nil {
		return send(answerPart{Refused: asAPIError(c.Model, err)})
	}
	defer func() {
		seq.Cancel()
		seq.Wait()
	}()
	if err := send(part); err != nil {
		return err
	}
	for first := true; ; first = false {
		out, err := seq.Next(ctx)
		switch {
		case err == nil:
			part := answerPart{Token: &out}
			if first { // what the prompt cost, in case the end never comes
				so := seq.Result()
				part.Result = &so
			}
			if err := send(part); err != nil {
				return err
			}
		case errors.Is(err, io.EOF):
			n.announceBlocks()
			result := seq.Result()
			return send(answerPart{Result: &result})
		case errors.Is(err, errMoved), errors.Is(err, engine.ErrClosed):
			return send(answerPart{Moved: movedStopping})
		case ctx.Err() != nil:
			return context.Cause(ctx)
		default:
			result := seq.Result()
			return send(answerPart{Result: &result, Failed: err.Error()})
		}
	}
}

// notTaken tells why a model cannot be used here now. That too many wait for a place is no
// fault of this node, or it would get no requests for minutes. All else is its trouble:
// another one may be able to.
func notTaken(model string, err error) answerPart {
	var full *engine.QueueFullError
	if errors.As(err, &full) {
		return answerPart{Refused: asAPIError(model, err)}
	}
	return answerPart{Moved: err.Error()}
}

// decodeCall reads a call. Its values are in the ranges that the API allows; tokens,
// grammar and lengths are checked where the model is known.
func decodeCall(data []byte) (call, error) {
	var c call
	if err := json.Unmarshal(data, &c); err != nil {
		return c, fmt.Errorf("a call that is no JSON: %w", err)
	}
	r, s := &c.Request, &c.Request.Sampling
	if err := checkNames(c.Model, c.Digest, r.Label, r.Salt); err != nil {
		return c, err
	}
	for _, f := range []struct {
		name      string
		value     int
		low, high int
	}{
		{"max_tokens", r.MaxTokens, 0, math.MaxInt32}, {"top_k", int(s.TopK), 0, math.MaxInt32}, {"repeat_last_n", int(s.RepeatLastN), -1, math.MaxInt32},
		{"mirostat", int(s.Mirostat), 0, 2}, {"top_logprobs", s.TopLogprobs, -1, api.MaxTopLogprobs}, {"logit_bias", len(s.LogitBias), 0, api.MaxLogitBias},
		{"triggers", len(s.Triggers), 0, triggersMax},
	} {
		if f.value < f.low || f.value > f.high {
			return c, fmt.Errorf("a call whose %s is %d; allowed are %d to %d", f.name, f.value, f.low, f.high)
		}
	}
	return c, nil
}

// checkNames refuses a call whose names are longer than the API allows.
func checkNames(model, digest, label, salt string) error {
	for _, f := range []struct {
		name, value string
		low, high   int
	}{{"model", model, 1, api.MaxIdentifier}, {"digest", digest, 0, 64}, {"label", label, 0, api.MaxIdentifier}, {"salt", salt, 0, api.MaxIdentifier}} {
		if n := len(f.value); n < f.low || n > f.high {
			return fmt.Errorf("a call whose %s has %d bytes; allowed are %d to %d", f.name, n, f.low, f.high)
		}
	}
	return nil
}

// triggersMax bounds the regular expressions that wake a grammar: templates have some.
const triggersMax = 64

// errMoved ends sequences that other nodes are to go on with.
var errMoved = errors.New(movedStopping)

// engineFor finds the model of a call and loads it if need be.
func (n *Node) engineFor(ctx context.Context, u *use, c call) (*loadedModel, error) {
	var err error
	if u.model, err = n.servedHere(c.Model, c.Digest); err != nil {
		return nil, err
	}
	u.require(max(c.Need, len(c.Request.Tokens)+len(c.Request.Generated)+1))
	return u.engine(ctx)
}

// byDigest finds a model of this machine by the digest of its file.
func (n *Node) byDigest(digest string) (models.Model, bool) {
	list, err := n.store.List(n.stopping)
	i := slices.IndexFunc(list, func(m models.Model) bool { return m.Digest == digest })
	if err != nil || digest == "" || i < 0 {
		return models.Model{}, false
	}
	return list[i], true
}

// servedHere finds a model of this machine for another node: by the digest of its
// file, since names are free and tokens of another vocabulary mean nothing.
func (n *Node) servedHere(name, digest string) (target, error) {
	m, err := n.store.Resolve(name)
	if err == nil && digest != "" && m.Digest == digest {
		return target{Model: m, here: true}, nil
	}
	if m, ok := n.byDigest(digest); ok {
		return target{Model: m, here: true}, nil
	}
	if err == nil {
		return target{}, fmt.Errorf("model %s is another file here (digest %.16s, wanted %.16s): %w", name, m.Digest, digest, models.ErrNotFound)
	}
	return target{}, err
}

// serveLoad loads a model for another node, or unloads it.
func (n *Node) serveLoad(ctx context.Context, s *xfer.Stream) error {
	var c loadCall
	if err := readJSON(s, callMax, &c); err != nil {
		return err
	}
	m, err := n.servedHere(c.Model, c.Digest)
	if err == nil {
		err = n.loadOnly(ctx, m, c.KeepAlive, c.Need)
	}
	return writeJSON(s, answerPart{Accepted: err == nil, Refused: asAPIError(c.Model, err)})
}

// loadCall asks another node to load a model, or with a KeepAlive of 0 to unload it.
type loadCall struct {
	Model     string         `json:"model"`
	Digest    string         `json:"digest,omitempty"`
	KeepAlive *time.Duration `json:"keep_alive,omitempty"`
	Need      int            `json:"need,omitempty"` // as in call
}

// serveEmbed makes embeddings for another node.
func (n *Node) serveEmbed(ctx context.Context, s *xfer.Stream) error {
	return serveNumbers(ctx, n, s, func(r *api.EmbedRequest) string { return r.Model }, n.embedHere)
}

// serveRerank ranks documents for another node.
func (n *Node) serveRerank(ctx context.Context, s *xfer.Stream) error {
	return serveNumbers(ctx, n, s, func(r *api.RerankRequest) string { return r.Model }, n.rerankHere)
}

// serveNumbers is the other side of anywhere.
func serveNumbers[Q, A any](ctx context.Context, n *Node, s *xfer.Stream, model func(*Q) string, here func(context.Context, models.Model, *Q) (A, error)) error {
	var c numbersCall[Q]
	if err := readJSON(s, callMax, &c); err != nil {
		return err
	}
	n.running.Add(1)
	defer n.running.Add(-1)
	var a numbersAnswer[A]
	var result A
	m, err := n.servedHere(model(&c.Request), c.Digest)
	if err == nil {
		result, err = here(ctx, m.Model, &c.Request)
	}
	if err != nil {
		a.Refused = asAPIError(model(&c.Request), err)
	} else {
		a.Result = &result
	}
	return writeJSON(s, a)
}

// numbersCall asks another node for numbers of whole texts.
type numbersCall[Q any] struct {
	Digest  string `json:"digest"` // of the model's file
	Request Q      `json:"request"`
}

// numbersAnswer is what came of it.
type numbersAnswer[A any] struct {
	Refused *api.Error `json:"refused,omitempty"`
	Result  *A         `json:"result,omitempty"`
}

// asAPIError is what a client would be told of an error; nil for nil.
func asAPIError(model string, err error) *api.Error {
	if err == nil {
		return nil
	}
	var known *api.Error
	if errors.As(refusal(model, err), &known) {
		return known
	}
	return &api.Error{Status: 503, Type: "server_error", Code: "unavailable", Message: err.Error()}
}

// ask sends one message to a node that has a model and reads one; if that node is
// gone, it asks the next. It skips this node and the excluded ones.
func (n *Node) ask(ctx context.Context, to target, service string, question, answer any, limit int, exclude ...member.ID) error {
	var lost error
	for exclude = append(slices.Clip(exclude), member.ID(n.id)); ; {
		d, load, err := n.peers.decide(to, "", nil, 0, 0, exclude, true)
		if err != nil {
			return cmp.Or(lost, err)
		}
		lost = n.askNode(ctx, d.Node, service, question, answer, limit)
		n.peers.ended(load)
		if lost == nil || ctx.Err() != nil {
			return lost
		}
		n.refusedBy(d.Node, to, lost)
		exclude = append(exclude, d.Node)
	}
}

func (n *Node) askNode(ctx context.Context, place member.ID, service string, question, answer any, limit int) error {
	s, err := n.peers.link.OpenBound(ctx, place, service)
	if err != nil {
		return lostOr(ctx, place, err)
	}
	defer s.Close()
	if err := writeJSON(s, question); err != nil {
		return lostOr(ctx, place, err)
	}
	if err := readJSON(s, limit, answer); err != nil {
		return lostOr(ctx, place, err)
	}
	return nil
}

// loadThere loads a model on a node that has it, or unloads it on all that have it.
func (n *Node) loadThere(ctx context.Context, m target, keepAlive *time.Duration, need int) error {
	c, holders := loadCall{Model: m.Name, Digest: m.Digest, KeepAlive: keepAlive, Need: need}, n.peers.holders(m)
	if keepAlive == nil || *keepAlive != 0 || len(holders) == 0 {
		var a answerPart
		return refusedOr(&a, n.ask(ctx, m, serviceLoad, c, &a, answerMax))
	}
	var all errgroup.Group
	for _, node := range holders {
		all.Go(func() error {
			var a answerPart
			return refusedOr(&a, n.askNode(ctx, node, serviceLoad, c, &a, answerMax))
		})
	}
	return all.Wait()
}

// refusedOr is err if there was no answer, else what the answer refuses.
func refusedOr(a *answerPart, err error) error {
	if err == nil && a.Refused != nil {
		return a.Refused
	}
	return err
}

func readJSON(r io.Reader, limit int, v any) error {
	data, err := xfer.ReadMessage(r, limit)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, v)
}

func writeJSON(s *xfer.Stream, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return xfer.WriteMessage(s, data)
}
