package api

import (
	"context"
	"net/http"
)

// adminHistory serves GET /admin/history: throughput, TTFT and cache hits of the last hour.
func (s *Server) adminHistory(w http.ResponseWriter, r *http.Request) {
	if s.cfg.History == nil {
		notFound(w, r)
		return
	}
	s.adminAnswer(w, r, nil, func(context.Context) (any, error) { return s.cfg.History(), nil })
}
