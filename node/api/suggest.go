package api

import (
	"context"
	"fmt"
	"time"

	"tandem/internal/nearest"
)

// suggestTimeout bounds the listing of models for a suggestion.
const suggestTimeout = time.Second

// withSuggestion adds the nearest model to an error of NotFound, which may have come from a peer.
func (s *Server) withSuggestion(e *Error) *Error {
	var typed string
	if _, err := fmt.Sscanf(e.Message, "model %q", &typed); err != nil || e.Message != NotFound(typed).Message || s.cfg.Library == nil {
		return e
	}
	ctx, cancel := context.WithTimeout(context.Background(), suggestTimeout)
	defer cancel()
	models, _ := s.cfg.Library.List(ctx) // the refusal stands without a suggestion
	names := make([]string, len(models))
	for i, m := range models {
		names[i] = m.Name
	}
	meant := nearest.Model(typed, names)
	if meant == "" {
		return e
	}
	suggesting := *e
	suggesting.Message += "; did you mean " + meant + "?"
	return &suggesting
}
