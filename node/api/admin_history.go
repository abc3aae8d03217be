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

// adminUsage serves GET /admin/usage?period=: the cluster's totals by node, model and key.
func (s *Server) adminUsage(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Usage == nil {
		notFound(w, r)
		return
	}
	s.adminAnswer(w, r, nil, func(ctx context.Context) (any, error) { return s.cfg.Usage(ctx, r.URL.Query().Get("period")) })
}

// adminRequestLog serves GET /admin/usage/requests?period=: a trace for `tandem sim`.
func (s *Server) adminRequestLog(w http.ResponseWriter, r *http.Request) {
	if s.cfg.RequestLog == nil {
		notFound(w, r)
		return
	}
	lines, err := s.cfg.RequestLog(r.URL.Query().Get("period"))
	if err != nil {
		refuseOpenAI(w, s.explain(w, err))
		return
	}
	armWrite(w, s.cfg.WriteTimeout)
	w.Header().Set("Content-Type", ndjson)
	_, _ = w.Write(lines) // the client has left
}
