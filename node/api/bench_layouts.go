package api

import (
	"context"
	"net/http"

	"tandem/internal/trial"
)

// planLayouts serves GET /admin/bench/layouts?model=.
func (s *Server) planLayouts(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Layouts == nil {
		notFound(w, r)
		return
	}
	model := r.URL.Query().Get("model")
	var fault error
	if model != "" && !ValidModelName(model) {
		fault = BadRequest("model", "model: is not a valid model name")
	}
	s.adminAnswer(w, r, fault, func(ctx context.Context) (any, error) { return s.cfg.Layouts.PlanLayouts(ctx, model) })
}

// tryLayouts serves POST /admin/bench/layouts {"model": ...}. Each event "report" has the whole report so far,
// and the last has its outcome. The trial ends when the client leaves.
func (s *Server) tryLayouts(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Layouts == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	model := o.model("model")
	if err := o.end(w, err); err != nil {
		refuseOpenAI(w, s.explain(w, err))
		return
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	var out *stream
	send := func(report trial.LayoutReport) {
		if out == nil { // until then it can be refused
			out = newStream(w, "text/event-stream", s.cfg.WriteTimeout, s.cfg.KeepAlive, cancel)
		}
		data, _ := marshal(report)                                                      // strings and finite numbers only
		_ = out.append(func(b []byte) []byte { return appendEvent(b, "report", data) }) // a failure cancels ctx
	}
	report, err := s.cfg.Layouts.TryLayouts(ctx, model, send)
	switch {
	case err != nil && out == nil:
		refuseOpenAI(w, s.explain(w, err))
		return
	case err != nil:
		report = trial.LayoutReport{Model: model, Share: 1, Interrupted: true, Outcome: s.explain(w, err).Message}
	}
	send(report)
	out.close()
}
