// Package clusterbench is `tandem bench --cluster`. It measures on a running cluster what each
// machine adds, what each source of KV costs, what a long prefill does to a running response, and
// what routing gains.
// It uses only the admin API of one node, changes no setting, and removes its KV blocks.
package clusterbench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"
)

// Client sends a request with a JSON body, or none if it is nil, to the entry node. The error
// for a status other than 2xx has a method StatusCode() int.
type Client func(ctx context.Context, method, path string, body any) (*http.Response, error)

// Options say what to measure.
type Options struct {
	Model     string // "": the entry node's default
	Lengths   []int  // of prompts, in tokens; at least one, none below MinTokens
	Rounds    int
	TimeLimit time.Duration // the removal of blocks comes on top
	// Progress gets the finished share, from 0 to 1, and the current step. It may be nil.
	Progress func(share float64, step string)
}

// MinTokens is the shortest prompt: two blocks of the default size.
const MinTokens = 128

// Reasons for which a run ends early.
var (
	errTimeLimit   = errors.New("the time limit was reached; raise --time-limit")
	errInterrupted = errors.New("the run was interrupted")
)

// bench is one run. Only the workers of a routing wave and one stream run beside its goroutine.
type bench struct {
	Options
	client   Client
	report   *Report
	start    time.Time
	finished float64 // share of the passes

	members []member // of the cluster, at the start
	nodes   []*node  // those that are measured
	roots   []string // see trial.Info
	text    []int32  // tokens from which prompts are made
	rng     *rand.Rand
}

// pass is a group of measurements that each round repeats.
type pass struct {
	tokens int // the prompt length of a TTFT pass; 0 for the others
	run    func(context.Context)
	took   time.Duration // the last time
}

// Run measures until it is done, the time limit is reached or ctx ends, and returns what it has
// by then. It fails only if it cannot begin.
func Run(ctx context.Context, client Client, o Options) (*Report, error) {
	o.Lengths = slices.Compact(slices.Sorted(slices.Values(o.Lengths)))
	b := &bench{Options: o, client: client, start: time.Now(), rng: rand.New(rand.NewPCG(rand.Uint64(), 0))}
	b.report = &Report{Date: b.start.UTC().Truncate(time.Second), Lengths: o.Lengths}
	limited, cancel := context.WithTimeoutCause(ctx, o.TimeLimit, errTimeLimit)
	defer cancel()
	err := b.survey(limited)
	if err == nil {
		b.planTTFT()
		b.runRounds(limited)
	}
	b.report.Interrupted = ctx.Err() != nil
	ended := endOf(limited)
	if b.report.Model != "" {
		b.progress("removing the benchmark's KV blocks")
		b.cleanUp(context.WithoutCancel(ctx))
		b.readGoodput(ctx)
	}
	if err != nil && ended != nil {
		err = fmt.Errorf("nothing was measured: %w", ended)
	}
	if err != nil {
		return nil, err
	}
	b.report.Seconds = time.Since(b.start).Seconds()
	b.report.conclude(ended)
	return b.report, nil
}

// endOf says why a run ended early; nil if it did not.
func endOf(ctx context.Context) error {
	if cause := context.Cause(ctx); cause == nil || errors.Is(cause, errTimeLimit) {
		return cause
	}
	return errInterrupted
}

// runRounds takes one sample of everything before a second of anything, and the long prompts
// last, so that the time limit costs precision before it costs rows.
func (b *bench) runRounds(ctx context.Context) {
	var passes []*pass
	for _, tokens := range b.Lengths {
		passes = append(passes, &pass{tokens: tokens, run: func(ctx context.Context) { b.measureTTFT(ctx, tokens) }})
	}
	passes = slices.Insert(passes, 1, &pass{run: b.measureInterference}, &pass{run: b.measureRouting})
	passes = slices.Insert(passes, 0, &pass{run: b.measureMachines})
	var perToken time.Duration // of the last TTFT pass
	for range b.Rounds {
		for _, p := range passes {
			expected := p.took
			if expected == 0 {
				expected = perToken * time.Duration(p.tokens)
			}
			if fits := time.Since(b.start)+expected < b.TimeLimit; fits && ctx.Err() == nil {
				began := time.Now()
				p.run(ctx)
				if p.took = time.Since(began); p.tokens > 0 {
					perToken = p.took / time.Duration(p.tokens)
				}
			}
			b.finished += 1 / float64(b.Rounds*len(passes))
		}
	}
}

func (b *bench) progress(format string, args ...any) {
	if b.Progress != nil {
		elapsed := float64(time.Since(b.start)) / float64(b.TimeLimit)
		b.Progress(min(max(b.finished, elapsed), 1), fmt.Sprintf(format, args...))
	}
}

// passage is tokenized once. Prompts are pieces of it in random order, so that they are cold and
// yet use a model's experts as English text does.
const passage = `The ferry left the harbour before dawn, carrying timber, letters and a piano for the school on the far island.
Nobody on board had checked the forecast. By noon the wind had turned, and the engineer asked whether the second pump
still worked. A passenger who taught chemistry explained why salt water ruins copper, while her daughter counted gulls and
wrote the totals in a blue notebook. The cook served lentil soup. When the lighthouse finally appeared, the captain admitted
that he had navigated from memory, and promised to buy new charts as soon as the council paid last winter's invoice.`

// prompt returns tokens that no node has seen.
func (b *bench) prompt(tokens int) []int32 {
	const piece = 8
	out := make([]int32, 0, tokens+piece)
	for len(out) < tokens {
		from := b.rng.IntN(len(b.text))
		out = append(out, b.text[from:min(from+piece, len(b.text))]...)
	}
	return out[:tokens:tokens]
}

// affordableLength is the longest of the lengths that all nodes hold and the slowest prefills
// within a share of the time limit; else the shortest. It is 0 if even that does not fit.
func (b *bench) affordableLength(share float64) (length int) {
	var slowest float64 // seconds per token
	for _, row := range b.report.TTFT {
		if row.Source == sourcePrefill && len(row.Samples) > 0 {
			slowest = max(slowest, median(row.Samples)/float64(row.Tokens))
		}
	}
	for _, tokens := range b.Lengths {
		fits := !slices.ContainsFunc(b.nodes, func(n *node) bool { return !n.holds(tokens) })
		affordable := slowest*float64(tokens) <= share*b.TimeLimit.Seconds()
		if fits && (affordable || length == 0) {
			length = tokens
		}
	}
	return length
}

// pause waits unless ctx ends.
func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
