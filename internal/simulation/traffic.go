package simulation

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// query is a request for a model. Chats share a few system prompts, so that prefixes are cached
// and fetched.
type query struct {
	system, user string
	tokens       int
	stream       bool
	patience     time.Duration // of a client that leaves early
}

func newQuery(seed int64) query {
	r := rand.New(rand.NewPCG(uint64(seed), 0))
	persona := r.IntN(3)
	q := query{
		system: strings.Repeat(fmt.Sprintf("You are helper %d. ", persona), []int{1, 20, 90}[persona]),
		user:   fmt.Sprint("Question ", seed, "."),
		tokens: []int{4, 16, 64}[r.IntN(3)], stream: r.IntN(2) == 0,
		patience: time.Duration(r.Int64N(int64(8 * time.Second))),
	}
	if seed >= documentSeeds {
		q.system = document(seed)
	}
	return q
}

func (q query) request(m Model) (path string, body object) {
	if m.Embedder {
		return "/v1/embeddings", object{"model": m.Name, "input": q.user}
	}
	messages := []object{{"role": "system", "content": q.system}, {"role": "user", "content": q.user}}
	return "/v1/chat/completions", object{"model": m.Name, "messages": messages, "temperature": 0, "max_tokens": q.tokens, "stream": q.stream}
}

// expected is the output of a version of a model, from one fake engine without a node.
func (q query) expected(m Model, version int) (string, error) {
	prompt := fmt.Sprintf("<|im_start|>system\n%s<|im_end|>\n<|im_start|>user\n%s<|im_end|>\n<|im_start|>assistant\n", q.system, q.user)
	if m.Embedder {
		prompt = q.user
	}
	tokens, err := enginetest.Vocab{}.Tokenize(prompt, true)
	if err != nil {
		return "", err
	}
	b := enginetest.New(enginetest.Options{Weights: weights(m.Name, version), Batch: len(tokens), Sequences: 1, Pooled: m.Embedder})
	if m.Embedder {
		if err := b.Decode(batchOf(tokens, 0)); err != nil {
			return "", err
		}
		vector, err := b.Embedding(0)
		return direction(vector), err
	}
	sampler, err := b.NewSampler(engine.Greedy(), tokens, nil)
	if err != nil {
		return "", err
	}
	var text []byte
	for position := 0; len(text) < q.tokens; {
		if err := b.Decode(batchOf(tokens, position)); err != nil {
			return "", err
		}
		position += len(tokens)
		out, err := b.Sample(len(tokens)-1, sampler, position)
		if err != nil {
			return "", err
		}
		text, tokens = append(text, out.Piece...), []engine.Token{out.Token}
	}
	return strings.TrimSpace(string(text)), nil
}

func batchOf(tokens []engine.Token, position int) *engine.Batch {
	var b engine.Batch
	for i, t := range tokens {
		b.Add(t, position+i, 0, i == len(tokens)-1)
	}
	return &b
}

// direction describes a vector in a way that normalization and rounding do not change.
func direction(vector []float32) string {
	var b strings.Builder
	for i, v := range vector {
		for _, earlier := range vector[:i] {
			fmt.Fprint(&b, map[bool]int{true: 1}[math.Abs(float64(v)) > math.Abs(float64(earlier))])
		}
		fmt.Fprint(&b, map[bool]string{true: "+", false: "-"}[v > 0])
	}
	return b.String()
}

// output is the text or the vector of a successful response. A stream may end with an error.
func (r response) output() (string, error) {
	documents := [][]byte{r.body}
	if strings.HasPrefix(r.header.Get("Content-Type"), "text/event-stream") {
		documents = nil
		for line := range bytes.Lines(r.body) {
			if data, isData := bytes.CutPrefix(line, []byte("data: {")); isData {
				documents = append(documents, append([]byte("{"), data...))
			}
		}
	}
	var text strings.Builder
	for _, document := range documents {
		var part struct {
			Choices []struct{ Message, Delta struct{ Content string } }
			Data    []struct{ Embedding []float32 }
			Error   struct{ Message string }
		}
		if err := json.Unmarshal(document, &part); err != nil {
			return "", err
		}
		if part.Error.Message != "" {
			return "", errors.New(part.Error.Message)
		}
		for _, c := range part.Choices {
			text.WriteString(c.Message.Content + c.Delta.Content)
		}
		for _, d := range part.Data {
			text.WriteString(direction(d.Embedding))
		}
	}
	return strings.TrimSpace(text.String()), nil
}

// result is the output of any response, or why it has none.
func (r response) result() (string, error) {
	if !r.ok() {
		return "", errors.New(r.String())
	}
	return r.output()
}

// ask sends a request and judges its outcome.
func (w *world) ask(entry *host, m *model, seed int64, abandon bool) {
	q, began := newQuery(seed), time.Now()
	path, body := q.request(m.Model)
	defer w.beginDemand(w.hopeless(m))()
	if abandon {
		ctx, cancel := context.WithTimeout(context.Background(), q.patience)
		defer cancel()
		entry.call(ctx, http.MethodPost, ownerKey, path, body)
		w.house.Notef("%s ask %s: abandoned after %v", entry.plan.Name, m.Name, time.Since(began))
		w.count(string(Abandon))
		return
	}
	r := w.request(entry, ownerKey, path, body)
	w.count(string(Ask))
	label := fmt.Sprintf("%s ask %s, for %.1f s", entry.plan.Name, m.Name, time.Since(began).Seconds())
	output, failure := r.result()
	if failure != nil {
		w.house.Notef("%s: %v", label, failure)
		w.judgeFailure(entry, m, began, r, failure)
		return
	}
	version := w.versionOf(m, q, output)
	w.house.Notef("%s: version %d from %s %s", label, version, r.header.Get("X-Tandem-Node"), r.header.Get("X-Tandem-Stages"))
	w.count(answered)
	if r.header.Get("X-Tandem-Stages") != "" {
		w.count(answeredInStages)
	}
	if strings.Contains(r.header.Get("X-Tandem-Reason"), "; moved after ") {
		w.count(answeredAfterMove)
	}
	if strings.Contains(r.header.Get("X-Tandem-Reason"), "prefill shared with ") {
		w.count(answeredShared)
	}
	w.judgeOutput(entry, m, began, r, version, output)
	w.judgeStory(entry, m, q, began, r)
}

// Counts of outcomes.
const (
	answered         = "answered"
	answeredInStages = "answered-in-stages"
)

// versionOf is the newest version of a model that gives an output; 0 if none does.
func (w *world) versionOf(m *model, q query, output string) (version int) {
	w.locked(func() { version = len(m.digests) })
	for ; version > 0; version-- {
		want, err := q.expected(m.Model, version)
		if err != nil {
			w.t.Error(err)
		}
		if output == want {
			break
		}
	}
	return version
}
