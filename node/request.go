package node

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
)

// Generate runs one request, top to bottom:
//
//	find the model → render and tokenise → constrain → place → hand over, to this
//	node's engine or another's → (find kept blocks, fetch and restore, prefill, keep
//	blocks, decode, all in the engine) → assemble text → split reasoning and tool
//	calls → emit
//
// Until out.Accepted is called an error refuses the request; it is turned into an
// HTTP status by refusal. Afterwards it ends the stream. Whatever happens, when
// Generate returns no slot, KV or lease of the request is held here any more, and a
// node that computed for it has been told to free its own.
func (n *Node) Generate(ctx context.Context, r *api.Request, out api.Sink) (api.Result, error) {
	n.running.Add(1)
	defer n.running.Add(-1)
	start := time.Now()
	n.peers.awaitViews(ctx)
	model, err := n.find(r.Model)
	if err != nil {
		return api.Result{}, refusal(r.Model, err)
	}
	if r.LoadOnly {
		err := n.loadOnly(ctx, model, r.KeepAlive, r.Context)
		n.stopOnPeers(ctx, r, model)
		return api.Result{Total: time.Since(start)}, refusal(r.Model, err)
	}
	use, err := n.useFor(ctx, model, r)
	if err != nil {
		return api.Result{}, refusal(r.Model, err)
	}
	use.keepAlive, use.noDiskCache = r.KeepAlive, r.NoDiskCache
	defer func() { use.release(r.KeepAlive) }()
	plan, err := prepare(ctx, use.reader, use.room(), r)
	if err != nil {
		return api.Result{Load: use.loadTime()}, n.peers.explainContext(model, (*modelLoad).maxContext, refusal(r.Model, err))
	}
	use.require(contextNeed(plan.longest(), r.MaxTokens, r.Context))
	group, ctx := newChoiceGroup(ctx, out, len(plan.prompts)*r.N)
	defer group.stop()
	place, err := n.seat(ctx, use, r, plan, group)
	choices := group.choices
	result := api.Result{Load: use.loadTime() + place.loading}
	if err != nil {
		return result, n.peers.explainContext(model, (*modelLoad).maxContext, refusal(r.Model, err))
	}
	n.events.emit(RequestPlaced{ID: r.ID, Model: model.Name, PromptTokens: plan.tokens(), Choices: len(choices),
		Decode: place.Decode, Forwarded: !place.here, Prefill: place.Prefill, Reason: place.Reason, Scores: n.peers.scored(place.scores),
		blockTokens: n.cfg.Block, blocks: n.blockNames(model, r.Tenant, plan.prompts)})
	out.Accepted(api.Accepted{Model: model.Name, Node: place.Decode, Prefill: place.Prefill, Reason: place.Reason,
		PromptTokens: plan.tokens(), Created: start, Warnings: plan.warnings, Truncated: plan.truncated, Prompt: plan.prompts[0]})
	err = group.stream(ctx)
	n.peers.ended(place.load...)
	n.estimated(place, choices[0].answer.Result())
	for _, c := range choices {
		c.addTo(&result)
	}
	result.Total = time.Since(start)
	return result, err
}

// plan is a request in terms of the engine: one token list per prompt, and how
// to choose what follows.
type plan struct {
	prompts   [][]engine.Token
	sampling  engine.Sampling
	thinkOpen bool // the prompt ends inside thoughts
	warnings  []string
	limit     int // context size that the prompts must fit; 0: none
	truncated int // prompt tokens dropped
}

// tokens counts the prompts' tokens, each prompt once.
func (p *plan) tokens() int {
	total := 0
	for _, prompt := range p.prompts {
		total += len(prompt)
	}
	return total
}

// longest is the token count of the longest prompt.
func (p *plan) longest() (n int) {
	for _, prompt := range p.prompts {
		n = max(n, len(prompt))
	}
	return n
}

// prepare renders and tokenises the prompts and compiles the constraints. All
// that can be refused because of the model is refused here. A request may have as many
// tokens as there is room for on some node.
func prepare(ctx context.Context, model *reader, room int, r *api.Request) (*plan, error) {
	if err := checkModel(model, r); err != nil {
		return nil, err
	}
	p := &plan{warnings: concessions(model, room, r)}
	if r.Context > 0 {
		room = min(room, r.Context)
	}
	p.limit = room
	if err := checkRequestTokenIDs(model.vocab, r); err != nil {
		return nil, err
	}
	if err := buildBoundedPrompts(ctx, model, r, p); err != nil {
		return nil, err
	}
	for _, prompt := range p.prompts {
		if len(prompt)+1 > room {
			return nil, api.ContextExceeded(len(prompt), room)
		}
	}
	p.sampling = sampling(r.Sampling)
	return p, constrain(model.template(r), r, p)
}

// seat hands every prompt to a node of its own choice. It returns the placement of the
// first, which tells of the others. Afterwards only running choices hold an engine.
func (n *Node) seat(ctx context.Context, u *use, r *api.Request, p *plan, group *choiceGroup) (placement, error) {
	defer u.unpin()
	var first placement
	for len(group.choices) < len(p.prompts)*r.N {
		place, err := n.seatPrompt(ctx, u, r, p, group)
		if err != nil {
			n.peers.ended(first.load...)
			return placement{}, err
		}
		if first.node == "" {
			first = place
		} else {
			first.besides(&place)
		}
	}
	return first, nil
}

// seatPrompt chooses a node for the next prompt and hands over as many of its choices as
// that node takes. A node that is too busy, or gone, is left out of the next attempt; what
// is wrong with the request itself is wrong everywhere. For want of others all are asked
// once more if one was cut off: its connection may have been dead for long, and the node well.
func (n *Node) seatPrompt(ctx context.Context, u *use, r *api.Request, p *plan, group *choiceGroup) (placement, error) {
	var refused []member.ID
	var last error
	admitted, again := len(group.choices), false
	for {
		place, err := n.place(u, r.Tenant, p.prompts[admitted/r.N], r.MaxTokens, refused, false)
		if err != nil {
			if cutOff(last) && !again {
				refused, again = nil, true
				continue
			}
			return placement{}, n.unplaced(last, err)
		}
		err = n.admit(ctx, &place, u, r, p, group)
		if len(group.choices) > admitted {
			return place, nil // seat places the remaining choices, if any
		}
		n.peers.ended(place.load...)
		if ctx.Err() != nil || !otherNodeMay(err) {
			return placement{}, err
		}
		n.refusedBy(place.node, u.model, err)
		refused, last = append(refused, place.node), err
	}
}

// admit hands the remaining choices of the next prompt to the chosen node, until it refuses one.
func (n *Node) admit(ctx context.Context, place *placement, u *use, r *api.Request, p *plan, group *choiceGroup) error {
	if !place.here {
		u.unpin()
	} else if _, err := u.engine(ctx); err != nil {
		return err
	}
	i := len(group.choices) / r.N
	prompt, limit := p.prompts[i], r.MaxTokens
	if r.Context > 0 {
		limit = smallest(limit, r.Context-len(prompt))
	}
	var stops []string
	if r.Messages != nil {
		stops = u.reader.template(r).Capabilities().StopTexts
	}
	for k := len(group.choices) % r.N; k < r.N; k++ {
		s := p.sampling
		s.Seed += uint64(k) * seedStride
		answer, err := n.submit(ctx, place, u, engine.Request{Label: r.ID, Tokens: prompt, MaxTokens: limit, Sampling: s, Salt: r.Tenant, NoDiskCache: r.NoDiskCache})
		if err != nil {
			return err
		}
		c := &choiceRun{index: i*r.N + k, first: k == 0, answer: answer, stops: r.Stop, text: newTextAssembler(append(slices.Clone(r.Stop), stops...)),
			logprobs: s.TopLogprobs >= 0, returnTokens: r.ReturnTokens}
		if r.Messages != nil {
			c.markers = u.reader.format.markers
			c.parser = u.reader.template(r).NewParser(parserOptions(r, p))
		}
		group.add(ctx, c)
	}
	return nil
}

// seedStride keeps the draws of the choices of one request apart.
const seedStride = 0x9e3779b97f4a7c15

// smallest of two limits of which 0 means none.
func smallest(a, b int) int {
	if a == 0 {
		return b
	}
	return min(a, b)
}

// sampling translates the API's settings. A seed that the client did not give is
// drawn here, so that the request can be continued elsewhere.
func sampling(s api.Sampling) engine.Sampling {
	out := engine.Sampling{
		Temperature: float32(s.Temperature), TopK: int32(s.TopK), TopP: float32(s.TopP), MinP: float32(s.MinP), TypicalP: float32(s.TypicalP),
		RepeatPenalty: float32(s.RepeatPenalty), RepeatLastN: int32(s.RepeatLastN),
		FrequencyPenalty: float32(s.FrequencyPenalty), PresencePenalty: float32(s.PresencePenalty),
		Mirostat: int32(s.Mirostat), MirostatTau: float32(s.MirostatTau), MirostatEta: float32(s.MirostatEta),
		TopLogprobs: s.TopLogprobs, IgnoreEOS: s.IgnoreEOS, Seed: rand.Uint64(),
	}
	if s.Seed != nil {
		out.Seed = *s.Seed
	}
	if len(s.LogitBias) > 0 {
		out.LogitBias = make(map[engine.Token]float32, len(s.LogitBias))
		for token, bias := range s.LogitBias {
			out.LogitBias[token] = float32(bias)
		}
	}
	return out
}
