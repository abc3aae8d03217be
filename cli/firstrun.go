package cli

import (
	"context"
	"os"

	"tandem/internal/platform/console"
	"tandem/node"
)

// offerModel proposes a model to the user of a node that has no useful one. It waits for input
// only in the foreground of a terminal. screen may be nil.
func (a *app) offerModel(ctx context.Context, c node.Config, addr string, row func(label, text string), screen *calmScreen) {
	c.Listen = addr
	var first node.FirstRun
	if len(c.Models) > 0 || newClient(c).get(ctx, "/admin/recommend/offer", &first) != nil || first.Offer == nil {
		return
	}
	ref := first.Offer.Model
	row("  best fit", ref)
	row("", first.Offer.Summary)
	prompt := func() { row("", "Press y to download it, or any other key to skip.") }
	if key := readKey(ctx, a.env, prompt); ctx.Err() != nil {
		return
	} else if key != 'y' && key != 'Y' {
		row("", "To download it:")
		row("", "tandem pull "+ref) // in a row of its own, so that wrapping does not split it
		return
	}
	row("  pulling", "the small model answers meanwhile")
	p := newProgress(a.env)
	if screen != nil {
		p.line, p.transient = screen.line, true
		defer screen.hold()()
	}
	err := followPull(ctx, newClient(c), ref, false, p.show)
	p.close()
	switch {
	case ctx.Err() != nil:
	case err != nil:
		row("  not pulled", err.Error())
		row("", "To resume: tandem pull "+ref)
	default:
		if name, _, err := pickModel(ctx, newClient(c), nil); err == nil {
			row("  default", name)
		}
	}
}

// readKey calls prompt and returns the next key; 0 if nobody can press one, or ctx ends.
func readKey(ctx context.Context, env Env, prompt func()) byte {
	in, _ := env.In.(*os.File)
	out, _ := rawOutput(env.Out).(*os.File)
	if in == nil || out == nil {
		return 0
	}
	return console.ReadKey(ctx, in, out, prompt)
}
