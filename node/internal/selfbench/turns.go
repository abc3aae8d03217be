package selfbench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/internal/runner"
)

// trialPrompts start ordinary texts. The synthetic prompts of the other measurements end in loops, which
// would always hit an expert cache, and which drafts would always guess.
var trialPrompts = []string{
	"The history of the printing press begins",
	"// Package lru implements a cache with a size limit and expiry.\npackage lru\n\n",
	"Question: How does a heat pump work, and when does it beat a gas boiler?\nAnswer:",
	"import argparse\nimport csv\n\n# Prints the monthly totals of a bank statement.\n",
}

const (
	// trialTurns are timed, after the conversation has reached its depth.
	trialTurns = 3
	// Bounds of their tokens.
	promptMin, promptMax     = 64, 4096
	responseMin, responseMax = 16, 128
	// comparedTokens follow each prompt whose results are compared.
	comparedTokens = 8
	// lostAt is how many times as long as the known layout one may take before the rest of its turns are spared.
	lostAt = 1.5
	// A request hangs if it takes hangFactor times as long as with the known layout, and hangTime more.
	hangFactor, hangTime = 10, 30 * time.Second
	// concurrentFrom is the workload's Streams from which a second stream is timed too.
	concurrentFrom = 1.1
	// titleShare is the share of an agent's turns that follow a side request, such as for a title.
	titleShare = 0.25
)

var (
	errHung  = errors.New("it hung")
	errWrong = errors.New("its results differ from those of the known layout")
)

// exercise is what each layout of a trial computes, in tokens.
type exercise struct {
	depth, prompt, response int
	concurrent              bool
}

// newExercise follows a workload, as far as a layout with these rates has the seconds and the context for that.
func newExercise(w capacity.Workload, rates capacity.Rates, seconds float64, context int) exercise {
	t := w.Traffic.OrTypical()
	prompt := min(max(t.Prompt, promptMin), promptMax)
	response := min(max(t.Response, responseMin), responseMax)

	// The turns get half of each.
	scale := min(1, seconds/2/(trialTurns*(prompt/rates.Prefill+response/rates.Decode)), float64(context)/2/(trialTurns*(prompt+response)))
	x := exercise{prompt: max(int(scale*prompt), promptMin), response: max(int(scale*response), responseMin), concurrent: t.Streams >= concurrentFrom}

	// A conversation is half as long as it will be, on average. Attention may double the time of its tokens.
	typical := cmp.Or(w.Context, capacity.ContextTarget) / 2
	room := context - trialTurns*(x.prompt+x.response) - 2*comparedTokens
	x.depth = max(promptMin, min(typical, int(seconds/4*rates.Prefill), room))
	return x
}

// context is the tokens that its conversation reaches.
func (x exercise) context() int { return x.depth + comparedTokens + trialTurns*(x.prompt+x.response) }

// seconds is the time that it should take at some rates.
func (x exercise) seconds(rates capacity.Rates) float64 {
	generated := trialTurns*x.response + (len(trialPrompts)+1)*comparedTokens
	return float64(x.depth+trialTurns*x.prompt)/rates.Prefill + float64(generated)/rates.Decode
}

// reference is what the known layout has computed, and how long each request took it.
type reference struct {
	filler  []engine.Token
	outputs [][]engine.Output
	took    []time.Duration
}

// run is the exercise on one layout.
type run struct {
	exercise
	engine *engine.Engine
	salt   string
	known  *reference
	first  bool // it makes the reference
	count  int  // of its requests
	step   func(share float64)
}

// try checks a layout's results, and then times it. With first, it is the known layout and fills in known.
func (x exercise) try(ctx context.Context, l runner.Trying, known *reference, first bool, step func(share float64)) (capacity.Result, error) {
	r := &run{exercise: x, engine: l.Engine, salt: kvcache.BenchLabel + " " + rand.Text(), known: known, first: first, step: step}
	result := capacity.Result{Kind: l.Candidate.Kind, Depth: x.depth, Offloaded: l.Candidate.Offloaded, Cuts: l.Candidate.Cuts, Rereads: rereads(l)}
	conversation, err := r.check(ctx)
	if err == nil {
		result.Rates, err = r.turns(ctx, conversation)
	}
	if err == nil && x.concurrent && l.Candidate.Slots > 1 {
		result.StreamCost, err = r.streamCost(ctx)
	}
	return result, err
}

// rereads is capacity.Result.Rereads. Whole-sequence states share no prefix with another conversation, and
// without any cache, a side request that takes the only slot costs the conversation too.
func rereads(l runner.Trying) float64 {
	switch info := l.Engine.Info(); {
	case l.Split || info.KV.Bytes() > 0:
		return 0
	case info.Whole.Used() || info.Sequences > 1:
		return 1.0 / capacity.SessionTurns
	}
	return titleShare
}

// check compares what follows the short prompts and the long conversation, which it returns.
func (r *run) check(ctx context.Context) (conversation []engine.Token, err error) {
	if r.first {
		if r.known.filler, err = kvcache.SyntheticTokens(r.engine.Vocab(), r.context()); err != nil {
			return nil, err
		}
	}
	var outputs [][]engine.Output
	for i := range len(trialPrompts) + 1 {
		conversation = r.known.filler[:r.depth]
		if i < len(trialPrompts) {
			if conversation, err = r.text(i, true); err != nil {
				return nil, err
			}
		}
		out, _, err := r.compute(ctx, kvcache.Compared(engine.Request{Tokens: conversation, MaxTokens: comparedTokens}))
		if err != nil {
			return nil, err
		}
		outputs = append(outputs, out)
	}
	if r.first {
		r.known.outputs = outputs
	} else if kvcache.Differ(r.known.outputs, outputs, r.engine.Info().KVType) {
		return nil, errWrong
	}
	return withOutputs(conversation, outputs[len(outputs)-1]), nil
}

// text is one of trialPrompts, at the start of a sequence or within one.
func (r *run) text(i int, starts bool) ([]engine.Token, error) {
	vocab := r.engine.Vocab()
	if !starts {
		return vocab.Tokenize("\n\n"+trialPrompts[i], false)
	}
	tokens, err := vocab.Tokenize(trialPrompts[i], false)
	if vocab.AddBOS() {
		tokens = slices.Insert(tokens, 0, vocab.BOS())
	}
	return tokens, err
}

func withOutputs(conversation []engine.Token, outputs []engine.Output) []engine.Token {
	conversation = slices.Clip(conversation)
	for _, o := range outputs {
		conversation = append(conversation, o.Token)
	}
	return conversation
}

// sampled is a request as a client would send it, with drafts.
func sampled(tokens []engine.Token, generate int) engine.Request {
	r := engine.Request{Tokens: tokens, MaxTokens: generate, Sampling: engine.Greedy()}
	r.Sampling.Temperature, r.Sampling.TopK, r.Sampling.IgnoreEOS = 1, 40, true
	return r
}

// turns continues a conversation, and returns the median rates.
func (r *run) turns(ctx context.Context, conversation []engine.Token) (capacity.Rates, error) {
	var decode, prefill []float64
	for turn := range trialTurns {
		text, err := r.text(turn, false)
		if err != nil {
			return capacity.Rates{}, err
		}
		text = text[:min(len(text), r.prompt)]
		filler := r.known.filler[r.depth+turn*r.prompt:][:r.prompt-len(text)]
		conversation = slices.Concat(conversation, filler, text)
		out, result, err := r.compute(ctx, sampled(conversation, r.response))
		if err != nil {
			return capacity.Rates{}, err
		}
		conversation = withOutputs(conversation, out)
		decode = append(decode, tokenMs(result))
		prefill = append(prefill, measuredMs(result.Prefill)/float64(max(1, result.PromptTokens-result.CachedTokens)))
		if turn > 0 && !r.first && float64(result.Prefill+result.Decode) > lostAt*float64(r.known.took[r.count-1]) { // the first may fill a cache
			break
		}
	}
	// Of an even number, that is the faster one: other programs only add time.
	median := func(ms []float64) float64 { return slices.Sorted(slices.Values(ms))[(len(ms)-1)/2] }
	if !reports.Plausible(median(decode)) || !reports.Plausible(median(prefill)) {
		return capacity.Rates{}, errors.New("no tokens were generated")
	}
	return capacity.Rates{Decode: 1000 / median(decode), Prefill: 1000 / median(prefill)}, nil
}

// streamCost is the share by which a second stream slows the first.
func (r *run) streamCost(ctx context.Context) (float64, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, hangTime+hangFactor*slices.Max(r.known.took), errHung)
	defer cancel()
	m := measurement{engine: r.engine, foreground: true}
	one, err := m.streams(ctx, 1, r.response)
	if err != nil {
		return 0, err
	}
	two, err := m.streams(ctx, 2, r.response)
	return min(max(two/one-1, 0.01), 1), err
}

// compute runs the next request of the exercise.
func (r *run) compute(ctx context.Context, request engine.Request) ([]engine.Output, engine.Result, error) {
	if !r.first {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, hangTime+hangFactor*r.known.took[r.count], errHung)
		defer cancel()
	}
	request.Label = kvcache.BenchLabel
	request.Salt = r.salt
	began := time.Now()
	seq, err := r.engine.Submit(ctx, request)
	if err != nil {
		return nil, engine.Result{}, err
	}
	out, err := kvcache.ReadOutputs(ctx, seq)
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, engine.Result{}, err
	}
	if r.first {
		r.known.took = append(r.known.took, time.Since(began))
	}
	r.count++
	r.step(float64(r.count) / float64(len(trialPrompts)+1+trialTurns))
	return out, seq.Result(), nil
}
