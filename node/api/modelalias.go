package api

import (
	"context"
	"math"
	"net/http"
	"strings"
	"time"

	"tandem/node/api/internal/rawjson"
	"tandem/node/internal/contract"
)

// Aliases are names for ordered lists of models. Values of type any are encoded as JSON.
type Aliases interface {
	SetAlias(ctx context.Context, name string, models []string, wait time.Duration) (any, error)
	DeleteAlias(ctx context.Context, name string) (any, error)
	ListAliases(ctx context.Context) (any, error)

	// Members returns the models of an alias, or nil if the name is none.
	Members(name string) []string
	// Current returns the model that a request would try first now; "" if the name is no alias.
	Current(ctx context.Context, name string) (model, reason string)
	// Run makes attempts at a request, one at a time, until one succeeds or is final.
	Run(ctx context.Context, name string, begin func(contract.Choice) contract.Attempt) error
}

// listAliases serves GET /admin/models/alias.
func (s *Server) listAliases(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Aliases == nil {
		notFound(w, r)
		return
	}
	s.adminAnswer(w, r, nil, s.cfg.Aliases.ListAliases)
}

// setAlias serves POST /admin/models/alias {"name": ..., "models": [...], "wait_seconds": 10}.
func (s *Server) setAlias(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Aliases == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	name, models, seconds := o.model("name"), o.models("models"), 0.0
	o.number("wait_seconds", &seconds, aliasWaits)
	wait := time.Duration(math.Ceil(seconds*1000)) * time.Millisecond
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) { return s.cfg.Aliases.SetAlias(ctx, name, models, wait) })
}

// deleteAlias serves POST /admin/models/unalias {"name": ...}.
func (s *Server) deleteAlias(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Aliases == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	name := o.model("name")
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) { return s.cfg.Aliases.DeleteAlias(ctx, name) })
}

// models reads a required list of model names.
func (o *object) models(name string) (models []string) {
	list, _ := o.list(name, maxAliasModels)
	if len(list) == 0 {
		o.bad(name, "is required: 1 to %d model names, the preferred one first", maxAliasModels)
	}
	for i, raw := range list {
		if raw[0] != '"' || !ValidModelName(rawjson.Unquote(raw)) {
			o.wrong(at(name, i), raw, "a model name")
			return nil
		}
		models = append(models, rawjson.Unquote(raw))
	}
	return models
}

func (s *Server) aliasMembers(name string) []string {
	if s.cfg.Aliases == nil {
		return nil
	}
	return s.cfg.Aliases.Members(name)
}

// currentModel is the model that a name, or its absence, stands for now. It is for routes that
// generate nothing.
func (s *Server) currentModel(ctx context.Context, w http.ResponseWriter, name string) (_ string, err error) {
	if name == "" {
		name, err = s.defaultModel(ctx)
	}
	if err != nil || s.cfg.Aliases == nil {
		return name, err
	}
	model, reason := s.cfg.Aliases.Current(ctx, name)
	if model == "" {
		return name, nil
	}
	setChoice(w, model, reason)
	return model, nil
}

// onlyModel is the model of a request for vectors or scores, which differ between models.
func (s *Server) onlyModel(name string) (string, error) {
	switch models := s.aliasMembers(name); len(models) {
	case 0:
		return name, nil
	case 1:
		return models[0], nil
	default:
		return "", BadRequest("model", "model: %q is an alias for several models, whose embeddings and scores are not comparable; name one model: %s", name, strings.Join(models, " or "))
	}
}

// setChoice sets the headers of a response for an alias.
func setChoice(w http.ResponseWriter, model, reason string) {
	w.Header().Set("X-Tandem-Model", headerText(model, MaxWarning))
	if reason != "" {
		w.Header().Set("X-Tandem-Fallback", headerText(reason, MaxWarning))
	}
}
