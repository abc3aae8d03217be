package cli

import (
	"context"
	"os"
	"slices"
	"time"
	"unicode"

	"tandem/internal/platform/console"
	"tandem/node"
)

const offerRoute = "/admin/recommend/offer"

// firstRun is the dialogue with the user of a node that has no useful model.
type firstRun struct {
	env    Env
	client *client
	row    func(label, text string)
	screen *calmScreen // may be nil
}

// offerModel proposes models to the user of a node that has no useful one. It waits for input
// only in the foreground of a terminal. screen may be nil.
func (a *app) offerModel(ctx context.Context, c node.Config, addr string, row func(label, text string), screen *calmScreen) {
	if len(c.Models) > 0 {
		return
	}
	c.Listen = addr
	f := firstRun{a.env, newClient(c), row, screen}
	starter := f.defaultModel(ctx)
	for first := f.awaitOffer(ctx); first.Offer != nil; {
		chosen := f.ask(ctx, first, starter)
		if chosen == nil {
			return
		}
		err := f.pull(ctx, chosen.Model)
		if err == nil || ctx.Err() != nil {
			return
		}
		row("  not pulled", err.Error())
		// If the engine could not be installed, the node now offers models that need none.
		first = f.awaitOffer(ctx)
		stillOffered := slices.ContainsFunc([]*node.Estimate{first.Offer, first.Quick}, func(e *node.Estimate) bool { return e != nil && e.Model == chosen.Model })
		if stillOffered || !chosen.NeedsEngine {
			row("", "To resume: tandem pull "+chosen.Model)
			return
		}
	}
}

// awaitOffer says what the node is doing if its answer takes a while. After a failure, the offer is empty.
func (f firstRun) awaitOffer(ctx context.Context) node.FirstRun {
	const noticeAfter = 3 * time.Second
	answer := make(chan node.FirstRun, 1)
	go func() {
		var first node.FirstRun
		_ = f.client.get(ctx, offerRoute, &first)
		answer <- first
	}()
	select {
	case first := <-answer:
		return first
	case <-time.After(noticeAfter):
		f.row("  measuring", "this machine's speed, to suggest a better model")
		return <-answer
	}
}

// ask shows the offer, and returns the model that the user chooses, or nil.
func (f firstRun) ask(ctx context.Context, first node.FirstRun, starter string) *node.Estimate {
	label := "best fit"
	if first.Slow {
		label = "slow fit"
	}
	f.row("  "+label, first.Offer.Model)
	f.row("", first.Offer.Summary)
	question := "Press y to download it, or any other key to skip."
	if first.Quick != nil {
		f.row("  smaller", first.Quick.Model)
		f.row("", first.Quick.Summary)
		question = "Press y to download the " + label + ", s for the smaller one, or any other key to skip."
	}
	// The browser and the other machines show the offer too, and one answer settles it for all.
	asking, stopAsking := context.WithCancel(ctx)
	replacement := make(chan string, 1)
	go func() {
		defer stopAsking()
		replacement <- f.awaitReplacement(asking, starter)
	}()
	key := unicode.ToLower(rune(readKey(asking, f.env, func() { f.row("", question) })))
	stopAsking()
	switch name := <-replacement; {
	case ctx.Err() != nil:
		return nil
	case name != "":
		f.row("  default", name)
		f.row("", "It was chosen elsewhere, so there is no key to press.")
		return nil
	case key == 'y':
		return first.Offer
	case key == 's' && first.Quick != nil:
		return first.Quick
	}
	f.row("", "To download the "+label+":")
	if first.Offer.NeedsEngine {
		f.row("", "tandem engine install")
	}
	f.row("", "tandem pull "+first.Offer.Model) // in a row of its own, so that wrapping does not split it
	return nil
}

// awaitReplacement returns the default model that has ended the offer, or "" when ctx ends.
func (f firstRun) awaitReplacement(ctx context.Context, starter string) string {
	tick := time.NewTicker(5 * time.Second) // the pace of a node at rest
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ""
		}
		name := f.defaultModel(ctx)
		if name == "" || name == starter {
			continue
		}
		var first node.FirstRun
		if err := f.client.get(ctx, offerRoute, &first); err != nil {
			continue
		}
		if first.Offer == nil {
			return name
		}
		starter = name // one starter has replaced the other
	}
}

// defaultModel is "" if the node does not answer.
func (f firstRun) defaultModel(ctx context.Context) string {
	name, _, _ := pickModel(ctx, f.client, nil)
	return name
}

// pull accepts an offer, and then shows the default model.
func (f firstRun) pull(ctx context.Context, ref string) error {
	f.row("  pulling", "the small model answers meanwhile")
	p := newProgress(f.env)
	if f.screen != nil {
		p.line, p.transient = f.screen.line, true
		defer f.screen.hold()()
	}
	err := followProgress(ctx, f.client, offerRoute, map[string]string{"model": ref}, p.show)
	p.close()
	if err != nil {
		return err
	}
	if name := f.defaultModel(ctx); name != "" {
		f.row("  default", name)
	}
	return nil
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
