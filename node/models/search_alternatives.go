package models

import (
	"context"
	"fmt"
	"path"
	"regexp"
	"strings"
	"time"
)

const (
	maxAlternatives = 3
	// alternativesTimeout bounds how long a refusal waits for the search.
	alternativesTimeout = 5 * time.Second
)

// withAlternatives adds GGUF repositories of the same model to the error that says why a
// repository cannot be converted. If the search fails or finds none, the error stays as it is.
func (s *Store) withAlternatives(ctx context.Context, n Name, refusal error) error {
	ctx, cancel := context.WithTimeout(ctx, alternativesTimeout)
	defer cancel()
	found, err := s.Search(ctx, n.model)
	if err != nil {
		return refusal
	}
	// Publishers may add the maker's name and a quantization. Any other word means another
	// model, such as a base model or a fine-tune.
	same := regexp.MustCompile(`(?i)^(` + regexp.QuoteMeta(n.namespace) + `[-_.]+)?` + regexp.QuoteMeta(n.model) + `([-_.](gguf|i1|imatrix|i?q\d\w*|b?f16))*$`)
	var names []string
	for _, f := range found {
		itself := strings.EqualFold(f.Model, hubHost+"/"+n.namespace+"/"+n.model)
		if !itself && len(names) < maxAlternatives && same.MatchString(path.Base(f.Model)) {
			names = append(names, f.Model)
		}
	}
	if len(names) == 0 {
		return refusal
	}
	return fmt.Errorf("%w. GGUF repositories with this model's name, most downloaded first: %s", refusal, strings.Join(names, ", "))
}
