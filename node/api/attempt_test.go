package api

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/internal/contract"
)

// racingAlias abandons its first model after a delay. Each model says its name after another.
type racingAlias struct {
	Aliases
	Generator
	abandonAfter, outputAfter time.Duration
}

func (racingAlias) Members(string) []string { return []string{"first", "second"} }

func (a racingAlias) Run(ctx context.Context, _ string, begin func(contract.Choice) contract.Attempt) error {
	awake := func() bool { return false }
	first := begin(contract.Choice{Model: "first", Waking: awake})
	var watcher sync.WaitGroup
	watcher.Go(func() {
		<-time.After(a.abandonAfter)
		first.Abandon()
	})
	err := first.Run(ctx)
	if watcher.Wait(); !first.Abandon() {
		return err
	}
	return begin(contract.Choice{Model: "second", Reason: "first: gone", Waking: awake}).Run(ctx)
}

func (a racingAlias) Generate(_ context.Context, r *Request, out Sink) (Result, error) {
	out.Accepted(Accepted{Model: r.Model, Node: "node of " + r.Model})
	<-time.After(a.outputAfter)
	if err := out.Delta(0, Delta{Content: r.Model}); err != nil {
		return Result{}, err
	}
	return Result{}, out.Finish(0, Finish{Reason: "stop"})
}

// The keep-alive, the first output and the abandonment happen in any order, or at once.
func TestAResponseHasNothingOfAnAbandonedAttempt(t *testing.T) {
	seen := map[string]bool{}
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			delay := func() time.Duration { return time.Duration(1+r.IntN(3)) * time.Second }
			alias := racingAlias{abandonAfter: delay(), outputAfter: delay()}
			body, _ := json.Marshal(map[string]any{"model": "coder", "prompt": "hi", "stream": r.IntN(2) == 0})
			w := httptest.NewRecorder()
			New(Config{Generator: alias, Aliases: alias, KeepAlive: delay()}).
				ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost/v1/completions", strings.NewReader(string(body))))
			header, text := w.Result().Header, w.Body.String()
			model := header.Get("X-Tandem-Model")
			other := map[string]string{"first": "second", "second": "first"}[model]
			seen[model] = true
			if !strings.Contains(text, `"text":"`+model+`"`) || strings.Contains(text, other) || w.Header().Get("X-Tandem-Node") != "node of "+model {
				t.Errorf("seed %d: %v %s", seed, header, text)
			}
		})
	}
	if !seen["first"] || !seen["second"] {
		t.Errorf("the seeds cover only %v", seen)
	}
}

// smallAlias has a model that takes a minute to load and is too small, and then one that fits.
type smallAlias struct {
	Aliases
	Generator
	mayNotFit bool
}

func (smallAlias) Members(string) []string { return []string{"small", "large"} }

func (a smallAlias) Run(ctx context.Context, _ string, begin func(contract.Choice) contract.Attempt) error {
	awake := func() bool { return false }
	first := begin(contract.Choice{Model: "small", Waking: awake, Whole: contract.NeedsOf(ctx).Truncate, MayNotFit: a.mayNotFit})
	if err := first.Run(ctx); err == nil || !first.Abandon() {
		return err
	}
	return begin(contract.Choice{Model: "large", Reason: "small: too long", Waking: awake}).Run(ctx)
}

func (smallAlias) Generate(_ context.Context, r *Request, out Sink) (Result, error) {
	if !r.Truncate {
		<-time.After(time.Minute)
		return Result{}, contract.ContextExceeded(600, 512)
	}
	return say(r, out, "from "+r.Model)
}

func TestAStreamWaitsForALoadThatDecidesItsModel(t *testing.T) {
	for mayNotFit, want := range map[bool]string{true: "from large", false: "from small"} {
		synctest.Test(t, func(t *testing.T) {
			alias := smallAlias{mayNotFit: mayNotFit}
			w := httptest.NewRecorder()
			body := strings.NewReader(`{"model":"coder","messages":[{"role":"user","content":"hi"}]}`)
			New(Config{Generator: alias, Aliases: alias, KeepAlive: 10 * time.Second}).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "http://localhost/api/chat", body))
			if text := w.Body.String(); !strings.Contains(text, want) || strings.Contains(text, "error") {
				t.Errorf("want %s, got %s", want, text)
			}
		})
	}
}
