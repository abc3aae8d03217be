package llama

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"tandem/internal/platform"
	"tandem/node/engine"
)

const keptBlock = 16

// keptBlocks is a prefix cache without a limit.
type keptBlocks struct {
	all        *sync.Map // by the tokens up to a block's end
	tokenBytes int
	tokens     []engine.Token
	key        string
	room       []byte
}

func (b *keptBlocks) Restorable() (rows []engine.Rows, tokens, _ int) {
	for ; tokens+keptBlock <= len(b.tokens); tokens += keptBlock {
		data, ok := b.all.Load(fmt.Sprint(b.tokens[:tokens+keptBlock]))
		if !ok {
			break
		}
		rows = append(rows, engine.Rows{Tokens: keptBlock, Data: data.([]byte)})
	}
	return rows, tokens, 0
}

func (b *keptBlocks) Room(tokens []engine.Token, from, to int) []byte {
	b.key = fmt.Sprint(tokens[:to])
	b.room = make([]byte, (to-from)*b.tokenBytes)
	return b.room
}

func (b *keptBlocks) Kept(ok bool) {
	if ok {
		b.all.LoadOrStore(b.key, b.room)
	}
}

func (b *keptBlocks) Resume(tokens []engine.Token) engine.Blocks {
	return &keptBlocks{all: b.all, tokenBytes: b.tokenBytes, tokens: tokens}
}

func (*keptBlocks) Start(func())       {}
func (*keptBlocks) Restored(int) int   { return 0 }
func (*keptBlocks) Size() int          { return keptBlock }
func (*keptBlocks) Resumable(int) bool { return true }
func (*keptBlocks) Close()             {}

// lent is a model that its test closes. It computes once start is closed, or at once without it.
type lent struct {
	*model
	start chan struct{}
}

func (lent) Close() {}

func (l lent) Decode(b *engine.Batch) error {
	if l.start != nil {
		<-l.start
	}
	return l.model.Decode(b)
}

// respond submits a request. The result reads the tokens and their log-probabilities, and leaves
// after so many unless that is 0.
func respond(t *testing.T, e *engine.Engine, r engine.Request, leaveAfter int) func() []float32 {
	s, err := e.Submit(t.Context(), r)
	if err != nil {
		t.Error(err)
		return func() []float32 { return nil }
	}
	return func() []float32 { return readResponse(t, s, leaveAfter) }
}

func readResponse(t *testing.T, s *engine.Sequence, leaveAfter int) (response []float32) {
	var err error
	for err == nil && (leaveAfter == 0 || len(response) < 2*leaveAfter) {
		var out engine.Output
		if out, err = s.Next(t.Context()); err == nil {
			response = append(response, float32(out.Token), out.Logprob.Logprob)
		}
	}
	if err == nil {
		s.Cancel()
	} else if !errors.Is(err, io.EOF) {
		t.Error(err)
	}
	return response
}

// checkPoolIsExact runs random arrivals, cancellations and evictions in the rows of one context.
func checkPoolIsExact(t *testing.T, load func(testing.TB, Options) *model) {
	if !platform.Overcommits() || !Driver().UsesAVX2() {
		t.Skip("this machine has no pool in host memory, or no exact kernels")
	}
	const tokens, requests = 256, 10
	var pauses atomic.Int64
	fail := func(_ string, err error) { t.Error(err) }
	m := load(t, Options{Context: tokens, KVPool: tokens, Sequences: 4, Threads: 1})
	start := make(chan struct{})
	pool := engine.New(lent{m, start}, engine.Config{Hooks: engine.Hooks{KVFailed: fail, Retried: fail, Yielded: func(string, int) { pauses.Add(1) }}})
	defer pool.Close(context.Background())
	alone := engine.New(lent{model: load(t, Options{Context: tokens, Threads: 1})}, engine.Config{})
	defer alone.Close(context.Background())
	rng, store := rand.New(rand.NewPCG(1, 2)), &keptBlocks{all: &sync.Map{}, tokenBytes: m.info.KV.Bytes()}
	text := make([]engine.Token, 40)
	var clients sync.WaitGroup
	for i := range requests {
		text = slices.Clone(text)
		for at := rng.IntN(len(text)) * min(i, 1); at < len(text); at++ {
			text[at] = 30 + rng.Int32N(170)
		}
		r := engine.Request{Tokens: text, MaxTokens: 50 + rng.IntN(60), Sampling: plain(), NoReuse: true}
		r.Sampling.Temperature = 0.8
		r.Sampling.Seed = uint64(i)
		r.Sampling.TopLogprobs = 0
		r.Sampling.IgnoreEOS = true
		leaveAfter := rng.IntN(3) / 2 * rng.IntN(40)
		want := respond(t, alone, r, leaveAfter)()
		r.NoReuse = false
		r.Blocks = store.Resume(r.Tokens)
		read := respond(t, pool, r, leaveAfter)
		clients.Go(func() {
			if got := read(); !slices.Equal(got, want) {
				t.Errorf("request %d:\ngot   %v\nalone %v", i, got, want)
			}
		})
	}
	close(start)
	clients.Wait()
	if st := pool.Stats(); pauses.Load() == 0 || st.KVCells != tokens {
		t.Errorf("%d pauses in a pool of %d", pauses.Load(), st.KVCells)
	}
}

func TestPoolIsExact(t *testing.T) { checkPoolIsExact(t, tiny) }
