package api

import (
	"context"
	"net/http"
	"strings"
)

// Advisor predicts which models the cluster can run. Values are encoded as JSON.
type Advisor interface {
	// Recommend lists the best models of a built-in catalog.
	Recommend(ctx context.Context) (any, error)
	// Offer names the model to pull if the cluster has no useful one.
	Offer(ctx context.Context) (any, error)
	// Fit says whether a model would fit, from its header.
	Fit(ctx context.Context, ref string) (any, error)
}

// advise serves a GET route of the Advisor.
func (s *Server) advise(ask func(Advisor, context.Context) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if s.cfg.Advisor == nil {
			notFound(w, r)
			return
		}
		s.adminAnswer(w, r, nil, func(ctx context.Context) (any, error) { return ask(s.cfg.Advisor, ctx) })
	}
}

// modelFit serves POST /admin/models/fit {"model": ...}. Like a pull, it connects to a registry.
func (s *Server) modelFit(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Advisor == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	ref := o.pullRef()
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) { return s.cfg.Advisor.Fit(ctx, ref) })
}

// accepter is an Advisor that can carry out its offer.
type accepter interface {
	Accept(ctx context.Context, ref string, progress func(PullProgress)) error
}

// acceptOffer serves POST /admin/recommend/offer {"model": ...}, which responds like /api/pull.
func (s *Server) acceptOffer(w http.ResponseWriter, r *http.Request) {
	advisor, ok := s.cfg.Advisor.(accepter)
	if !ok {
		notFound(w, r)
		return
	}
	o, ok := s.readObject(w, r)
	if !ok {
		return
	}
	ref, streamed := o.pullRef(), true
	o.flag("stream", &streamed)
	if !s.checked(w, o) {
		return
	}
	s.withProgress(w, r, streamed, func(ctx context.Context, report func(any)) error {
		return advisor.Accept(ctx, ref, func(p PullProgress) { report(ollamaProgress(p)) })
	})
}

// searcher is an Advisor that can search Hugging Face.
type searcher interface {
	Search(ctx context.Context, query string) (any, error)
}

// modelSearch serves POST /admin/models/search {"query": ...}.
func (s *Server) modelSearch(w http.ResponseWriter, r *http.Request) {
	hub, ok := s.cfg.Advisor.(searcher)
	if !ok {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	var query string
	if o.text("query", &query, MaxModelName); strings.TrimSpace(query) == "" {
		o.bad("query", "is required")
	}
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) { return hub.Search(ctx, strings.TrimSpace(query)) })
}
