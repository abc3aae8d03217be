package api

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"tandem/node/internal/contract"
)

var errAbandoned = errors.New("another model of the alias takes over")

// runAlias runs a request for an alias. Each attempt starts from the request as the client sent
// it, so that it gets the defaults and the vocabulary of its own model only.
func (g *generation) runAlias(ctx context.Context, models []string) (Result, error) {
	sent := g.call
	if field := sent.tokenField(); field != "" && len(models) > 1 {
		return Result{}, BadRequest(field, "%s: has token ids, which belong to one model, but %q is an alias for several; send text, or name one model: %s",
			field, sent.Model, strings.Join(models, " or "))
	}
	if unload := sent.LoadOnly && sent.KeepAlive != nil && *sent.KeepAlive == 0; unload {
		return Result{}, g.unloadAll(ctx, models)
	}
	needs := contract.Needs{Capabilities: sent.capabilities(), Context: sent.Context, Bytes: g.bodyBytes, Truncate: sent.Truncate && len(sent.Messages) > 0}
	err := g.server.cfg.Aliases.Run(contract.WithNeeds(ctx, needs), sent.Model, func(choice contract.Choice) contract.Attempt {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.call = sent.with(choice)
		g.attempt = &attempt{generation: g, choice: choice, final: make(chan struct{})}
		return g.attempt
	})
	if g.attempt == nil || g.attempt.Abandon() {
		g.call = sent
		return Result{}, err
	}
	return g.attempt.result, err
}

// unloadAll fails only if none of the models could be unloaded: some may be away or deleted.
func (g *generation) unloadAll(ctx context.Context, models []string) error {
	var failures []error
	for _, model := range models {
		r := g.call.Request
		r.Model = model
		if _, err := g.server.cfg.Generator.Generate(ctx, &r, g); err != nil {
			failures = append(failures, err)
		}
	}
	if len(failures) == len(models) {
		return failures[0]
	}
	return nil
}

// tokenField names a field in which a request has token ids, or is "".
func (c *call) tokenField() string {
	isTokens := func(p Prompt) bool { return p.Tokens != nil }
	switch {
	case len(c.History) > 0:
		return "context"
	case len(c.Sampling.LogitBias) > 0:
		return logitBiasField
	case slices.ContainsFunc(c.Prompts, func(p Prompt) bool { return isTokens(p) || slices.ContainsFunc(p.Parts, isTokens) }):
		return "prompt"
	}
	return ""
}

// capabilities returns those of contract.AliasCapabilities that a request uses.
func (c *call) capabilities() (used []string) {
	if len(c.Tools) > 0 && c.ToolChoice.Mode != "none" {
		used = append(used, contract.ToolsCapability)
	}
	if len(c.Images) > 0 {
		used = append(used, contract.VisionCapability)
	}
	if len(c.Messages) > 0 && c.Think != nil && *c.Think {
		used = append(used, contract.ThinkingCapability)
	}
	return used
}

// with returns a copy of a request for one model of its alias. It shares nothing that a run changes.
func (c *call) with(choice contract.Choice) *call {
	own := *c
	own.Model = choice.Model
	own.Optional = choice.Optional
	own.Truncate = c.Truncate && !choice.Whole
	own.Messages, own.Prompts, own.echo = slices.Clone(c.Messages), slices.Clone(c.Prompts), slices.Clone(c.echo)
	own.Sampling.LogitBias, own.TemplateArgs = maps.Clone(c.Sampling.LogitBias), maps.Clone(c.TemplateArgs)
	own.warnings, own.notes, own.textBias = slices.Clip(c.warnings), slices.Clip(c.notes), slices.Clip(c.textBias)
	if choice.Reason != "" {
		own.notes = append(own.notes, fmt.Sprintf("alias %s fell back to %s (%s)", c.Model, choice.Model, choice.Reason))
	}
	return &own
}

// attempt is the sink of one model of an alias. It holds the head of the response back until the
// first output or keep-alive, so that until then another model can take over unnoticed.
type attempt struct {
	*generation
	choice contract.Choice
	result Result
	final  chan struct{} // closed when committed is set

	// Guarded by generation.mu. At most one of committed and abandoned is ever set.
	held                 *Accepted
	committed, abandoned bool
}

// Run implements contract.Attempt.
func (a *attempt) Run(ctx context.Context) (err error) {
	a.result, err = a.runModel(ctx, a)
	if err != nil && a.choice.Whole && asError(err).Code == contract.CodeContextExceeded && !a.Abandon() {
		// The stream has begun, so no larger model can take over, and the client allows truncation.
		a.call.Truncate = true
		a.result, err = a.runResolved(ctx, a)
	}
	if err != nil {
		return err
	}
	return a.commit()
}

// Abandon implements contract.Attempt.
func (a *attempt) Abandon() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.abandoned = !a.committed
	return a.abandoned
}

// Final implements contract.Attempt.
func (a *attempt) Final() <-chan struct{} { return a.final }

func (a *attempt) commit() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.commitLocked() {
		return errAbandoned
	}
	return nil
}

// undecidedLocked reports whether another model is likely to take over.
func (a *attempt) undecidedLocked() bool {
	return a.choice.Waking() || a.choice.MayNotFit && a.held == nil
}

// commitLocked makes the attempt's model that of the response, unless the attempt was abandoned.
func (a *attempt) commitLocked() bool {
	if a.committed || a.abandoned {
		return a.committed
	}
	a.committed = true
	close(a.final)
	setChoice(a.w, a.choice.Model, a.choice.Reason)
	if a.held != nil {
		a.acceptLocked(*a.held)
	}
	return true
}

// Accepted implements Sink.
func (a *attempt) Accepted(accepted Accepted) {
	a.mu.Lock()
	defer a.mu.Unlock()
	accepted.Model = a.choice.Model // the same weights may have another name on this node
	if a.committed {
		a.acceptLocked(accepted)
		return
	}
	a.held = &accepted
	a.body.prepared()
}

// Delta implements Sink.
func (a *attempt) Delta(choice int, d Delta) error {
	if err := a.commit(); err != nil {
		return err
	}
	return a.generation.Delta(choice, d)
}

// Finish implements Sink.
func (a *attempt) Finish(choice int, f Finish) error {
	if err := a.commit(); err != nil {
		return err
	}
	return a.generation.Finish(choice, f)
}
