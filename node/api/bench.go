package api

import (
	"context"
	"net/http"

	"tandem/internal/trial"
)

// benchInfo serves GET /admin/bench?model=.
func (s *Server) benchInfo(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Trials == nil {
		notFound(w, r)
		return
	}
	model := r.URL.Query().Get("model")
	var fault error
	if model != "" && !ValidModelName(model) {
		fault = BadRequest("model", "model: is not a valid model name")
	}
	s.adminAnswer(w, r, fault, func(ctx context.Context) (any, error) { return s.cfg.Trials.Info(ctx, model) })
}

// benchTrial serves POST /admin/bench. A trial is neither observed nor charged to a key.
func (s *Server) benchTrial(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Trials == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	request := o.trial()
	if err := o.end(w, err); err != nil {
		refuseOpenAI(w, s.explain(w, err))
		return
	}
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	out := newStream(w, "text/event-stream", s.cfg.WriteTimeout, s.cfg.KeepAlive, cancel)
	defer out.close()
	send := func(e trial.Event) error {
		data, _ := marshal(e) // strings and finite numbers only
		return out.append(func(b []byte) []byte { return appendEvent(b, "trial", data) })
	}
	result, err := s.cfg.Trials.Run(ctx, request, func(seconds float64) error { return send(trial.Event{Seconds: seconds}) })
	last := trial.Event{Result: &result}
	if err != nil {
		last = trial.Event{Error: s.explain(w, err).Message}
	}
	_ = send(last) // the client may be gone
}

// benchShared serves POST /admin/bench/shared?helper=: an ordinary chat completion on this node, which
// shares its prefill with the helper even if that saves no time.
func (s *Server) benchShared(w http.ResponseWriter, r *http.Request) {
	helper := r.URL.Query().Get("helper")
	if helper == "" || len(helper) > MaxIdentifier {
		refuseOpenAI(w, BadRequest("helper", "helper: %.40q; give the id of another node, as /admin/status lists it", helper))
		return
	}
	control := &trial.Control{Request: trial.Request{Source: trial.Shared, From: helper}}
	s.generate(&openAIChat)(w, r.WithContext(trial.With(r.Context(), control)))
}

func (o *object) trial() trial.Request {
	r := trial.Request{Model: o.model("model"), Prompt: o.optionalTokenIDs("prompt"), Generate: 1, Source: trial.Routed}
	if r.Prompt == nil {
		o.bad("prompt", "is required: an array of token ids")
	}
	o.integer("generate", &r.Generate, 1, MaxPromptTokens)
	o.integer("context", &r.Context, len(r.Prompt)+1, MaxPromptTokens)
	o.oneOf("source", &r.Source, trial.Routed, trial.Auto, trial.Local, trial.Disk, trial.Fetched, trial.Remote, trial.Shared)
	o.text("from", &r.From, MaxIdentifier)
	if needsPeer := r.Source == trial.Fetched || r.Source == trial.Remote || r.Source == trial.Shared; needsPeer != (r.From != "") {
		o.bad("from", "is required for the sources fetched, remote and shared, and allowed only for those")
	}
	o.oneOf("transport", &r.Transport, "tcp", "quic", "shm", "rdma")
	o.flag("isolated", &r.Isolated)
	o.flag("disk_cache", &r.DiskCache)
	return r
}
