package cli

import (
	"context"
	"fmt"
	"os"

	"tandem/internal/platform/console"
	"tandem/node"
)

// offerModel proposes a model to the user of a node that has no useful one. It waits for input
// only in the foreground of a terminal.
func (a *app) offerModel(ctx context.Context, c node.Config, addr string) {
	c.Listen = addr
	var first node.FirstRun
	if len(c.Models) > 0 || newClient(c).get(ctx, "/admin/recommend/offer", &first) != nil || first.Offer == nil {
		return
	}
	ref, out := first.Offer.Model, a.env.Out
	fmt.Fprintf(out, "  best fit    %s\n              %s\n", ref, printable(first.Offer.Summary))
	prompt := func() { fmt.Fprintln(out, "              Press y to download it, or any other key to skip.") }
	if key := readKey(ctx, a.env, prompt); ctx.Err() != nil {
		return
	} else if key != 'y' && key != 'Y' {
		fmt.Fprintf(out, "              To download it: tandem pull %s\n", ref)
		return
	}
	fmt.Fprintln(out, "  pulling     the small model answers meanwhile")
	p := newProgress(a.env)
	err := followPull(ctx, newClient(c), ref, false, p.show)
	p.close()
	switch {
	case ctx.Err() != nil:
	case err != nil:
		fmt.Fprintf(out, "  not pulled  %s\n              To resume: tandem pull %s\n", printable(err.Error()), ref)
	default:
		if name, _, err := pickModel(ctx, newClient(c), nil); err == nil {
			fmt.Fprintf(out, "  default     %s\n", name)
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
