package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"tandem/internal/nearest"
	"tandem/node"
)

// absentModelError is for a name that means none of the known models.
type absentModelError struct {
	name  string
	known []string
}

func (e *absentModelError) Error() string {
	return fmt.Sprintf("model %q was not found; %s", e.name, e.advice())
}

func (e *absentModelError) advice() string {
	if meant := nearest.Model(e.name, e.known); meant != "" {
		return fmt.Sprintf("did you mean %s?", meant)
	}
	return "a single word is taken for a model: quote a prompt of several words, or name a model from `tandem list` first"
}

// beginsWithModel reports whether the first argument is one word, and so no quoted prompt.
func beginsWithModel(args []string) bool {
	return len(args) > 0 && !strings.ContainsAny(args[0], " \t\n")
}

// provideModel is chooseModel, but first pulls the model of the first argument if the cluster lacks it.
func (a *app) provideModel(ctx context.Context, cl *client, named string, args []string) (model string, prompt []string, err error) {
	model, prompt, err = chooseModel(ctx, cl, named, args)
	absent, ok := errors.AsType[*absentModelError](err)
	if !ok || named != "" || node.IsPath(args[0]) {
		return model, prompt, err
	}
	p := newProgress(a.env)
	err = followPull(ctx, cl, args[0], false, p.show)
	p.close()
	if ctx.Err() != nil {
		a.cancelPull(ctx, cl, args[0])
		return "", nil, context.Cause(ctx)
	}
	if err != nil {
		return "", nil, fmt.Errorf("model %q was not found, and was not pulled: %w\n%s", absent.name, err, absent.advice())
	}
	return chooseModel(ctx, cl, named, args)
}
