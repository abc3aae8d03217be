package models

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"tandem/node/models/gguf"
)

// candidatesMax bounds the files of a repository that one pull looks into.
const candidatesMax = 16

// passed are the files of a repository that have turned out not to be the model, by path. The value
// reports a vision projector.
type passed map[string]bool

// projector is the first of some paths that has turned out to be a projector, or "".
func (p passed) projector(paths []string) string {
	if i := slices.IndexFunc(paths, func(path string) bool { return p[path] }); i >= 0 {
		return paths[i]
	}
	return ""
}

// tryPlans calls try with what a ref means. A file's name only suggests what it is: if its header shows
// a drafter or a projector, the next candidate of the repository is tried.
func (s *Store) tryPlans(ctx context.Context, r ref, try func(*plan) error) error {
	tried := passed{}
	var first error // of a file that was named like a model
	for {
		p, err := s.plan(ctx, r, tried)
		if err != nil {
			return cmp.Or(first, err)
		}
		err = try(p)
		if p.candidate == "" || !p.passesOver(err) || len(tried) == candidatesMax {
			return err
		}
		if !p.unlikely {
			first = cmp.Or(first, err)
		}
		refused, _ := errors.AsType[*gguf.FormatError](err)
		tried[p.candidate] = refused != nil && refused.Projector
	}
}

// passesOver reports whether an error shows that the candidate of a plan is not the wanted model.
func (p *plan) passesOver(err error) bool {
	if other, ok := errors.AsType[*DigestError](err); ok {
		return other.Got == identity(withoutCompanions(p.announced())) // it was not downloaded
	}
	refused, ok := errors.AsType[*gguf.FormatError](err)
	return ok && (refused.Drafter || refused.Projector || p.unlikely)
}
