package engine_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
	"tandem/node/engine/enginetest"
)

// predicting has a head that knows the response, and gets a share of its tokens right.
type predicting struct {
	*enginetest.Backend
	text  []engine.Token // prompt and response
	right float64
	pass  time.Duration
	fail  error
}

func (p *predicting) Info() engine.Info {
	info := p.Backend.Info()
	info.MTP = true
	return info
}

func (p *predicting) Predict(leads []engine.Lead, n int) (drafts [][]engine.Token, _ error) {
	if time.Sleep(time.Duration(n) * p.pass); p.fail != nil {
		return nil, p.fail
	}
	for _, l := range leads {
		var tokens []engine.Token
		for pos := l.Pos + 1; pos <= l.Pos+n; pos++ {
			token := engine.Token('?')
			if pos < len(p.text) && p.text[l.Pos] == l.Token && rand.New(rand.NewPCG(uint64(pos), 1)).Float64() < p.right {
				token = p.text[pos]
			}
			tokens = append(tokens, token)
		}
		drafts = append(drafts, tokens)
	}
	return drafts, nil
}

func TestMTPFollowsBenefit(t *testing.T) {
	const requests, length = 4, 250
	random, rng := make([]byte, length), rand.New(rand.NewPCG(1, 1))
	for i := range random {
		random[i] = byte('A' + rng.IntN(58))
	}
	loop, _ := repeating(200)("hello")
	for _, c := range []struct {
		name     string
		text     string
		head     predicting
		rollback int
		want     float64
	}{
		{"a good head", string(random), predicting{right: 0.8, pass: time.Millisecond}, 0, 1.6},
		{"with recurrent state", string(random), predicting{right: 0.8, pass: time.Millisecond}, 3, 1.6},
		{"always wrong", string(random), predicting{pass: time.Millisecond}, 0, 0.99},
		{"as slow as the model", string(random), predicting{right: 0.8, pass: 10 * time.Millisecond}, 0, 0.98},
		{"n-grams do better", loop[:length], predicting{right: 0.5, pass: time.Millisecond}, 0, 3},
		{"broken", string(random), predicting{fail: errors.New("broken")}, 0, 0.99},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				failures := 0
				run := func(speculate bool) (float64, engine.Stats) {
					p := c.head
					p.text = words(t, "hello"+c.text)
					p.Backend = enginetest.New(enginetest.Options{StepTime: 9 * time.Millisecond, TokenTime: time.Millisecond, Recurrent: c.rollback > 0, Rollback: c.rollback,
						Script: func(string) (string, bool) { return c.text, true }})
					e := engine.NewChecked(&p, engine.Config{Speculate: speculate, Hooks: engine.Hooks{KVFailed: func(string, error) { failures++ }}}, func(err error) { t.Error(err) })
					defer e.Close(context.Background())
					begin := time.Now()
					for range requests {
						if got, _ := ask(t, e, engine.Request{Tokens: words(t, "hello")}); got != c.text {
							t.Errorf("the response is %q", got)
						}
					}
					return time.Since(begin).Seconds(), e.Stats()
				}
				plain, _ := run(false)
				took, stats := run(true)
				if plain/took < c.want || (failures == 1) != (c.head.fail != nil) {
					t.Errorf("%.3f × the speed without drafts, want %.2f; %d failures", plain/took, c.want, failures)
				}
				if rate := float64(stats.PredictedRight) / float64(stats.Predicted); stats.Predicted > 200 && max(rate-c.head.right, c.head.right-rate) > 0.05 {
					t.Errorf("%d of %d predictions count as right, want a share of %v", stats.PredictedRight, stats.Predicted, c.head.right)
				}
			})
		})
	}
}
