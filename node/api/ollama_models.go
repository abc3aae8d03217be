package api

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/node/internal/contract"
)

type ollamaDetails struct {
	ParentModel       string   `json:"parent_model"`
	Format            string   `json:"format"`
	Family            string   `json:"family"`
	Families          []string `json:"families"`
	ParameterSize     string   `json:"parameter_size"`
	QuantizationLevel string   `json:"quantization_level"`
}

func detailsOf(m Model) ollamaDetails {
	return ollamaDetails{Format: "gguf", Family: m.Family, Families: []string{m.Family},
		ParameterSize: parameterSize(m.Parameters), QuantizationLevel: m.Quantization}
}

// parameterSize writes a number of weights as people do: 134.52M, 7.2B.
func parameterSize(n int64) string {
	switch f := float64(n); {
	case n >= 1e9:
		return fmt.Sprintf("%.1fB", f/1e9)
	case n >= 1e6:
		return fmt.Sprintf("%.2fM", f/1e6)
	case n >= 1e3:
		return fmt.Sprintf("%.2fK", f/1e3)
	}
	return fmt.Sprint(n)
}

type ollamaModel struct {
	Name       string        `json:"name"`
	Model      string        `json:"model"`
	ModifiedAt time.Time     `json:"modified_at"`
	Size       int64         `json:"size"`
	Digest     string        `json:"digest"`
	Details    ollamaDetails `json:"details"`

	Capabilities []string `json:"capabilities,omitempty"`
}

// listedDigest is all zeros while a file is being hashed: Ollama's CLI panics on an empty one.
func listedDigest(m Model) string { return cmp.Or(m.Digest, strings.Repeat("0", 64)) }

// taggedName is a name as Ollama lists it, which clients compare with: always with a tag.
func taggedName(name string) string {
	if strings.LastIndexByte(name, ':') > strings.LastIndexByte(name, '/') {
		return name
	}
	return name + ":latest"
}

// tags serves /api/tags.
func (s *Server) tags(w http.ResponseWriter, r *http.Request) {
	models, err := s.cfg.Library.List(r.Context())
	if err != nil {
		refuseOllama(w, s.explain(w, err))
		return
	}
	out := struct {
		Models []ollamaModel `json:"models"`
	}{make([]ollamaModel, 0, len(models))}
	for _, m := range models {
		out.Models = append(out.Models, ollamaModel{taggedName(m.Name), taggedName(m.Name), m.Modified, m.Size, listedDigest(m), detailsOf(m), m.Capabilities})
	}
	writeJSON(w, http.StatusOK, out)
}

type ollamaLoaded struct {
	Name          string        `json:"name"`
	Model         string        `json:"model"`
	Size          int64         `json:"size"`
	Digest        string        `json:"digest"`
	Details       ollamaDetails `json:"details"`
	ExpiresAt     time.Time     `json:"expires_at"`
	SizeVRAM      int64         `json:"size_vram"`
	ContextLength int           `json:"context_length"`
	Node          string        `json:"node,omitempty"`
}

// never is when a model expires that stays for ever.
var never = time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)

// loaded serves /api/ps: one line for each engine in the cluster, or with ?local on this node.
func (s *Server) loaded(w http.ResponseWriter, r *http.Request) {
	out := struct {
		Models []ollamaLoaded `json:"models"`
	}{[]ollamaLoaded{}}
	var loaded []LoadedModel
	if cluster, ok := s.cfg.Library.(ClusterLibrary); ok && !r.URL.Query().Has("local") {
		loaded = cluster.LoadedInCluster(r.Context())
	} else {
		loaded = s.cfg.Library.Loaded()
	}
	for _, m := range loaded {
		expires := m.Expires
		if expires.IsZero() {
			expires = never
		}
		out.Models = append(out.Models, ollamaLoaded{taggedName(m.Name), taggedName(m.Name), m.MemoryBytes, listedDigest(m.Model), detailsOf(m.Model), expires, m.GPUBytes, m.ContextLength, m.Node})
	}
	writeJSON(w, http.StatusOK, out)
}

type ollamaShown struct {
	License      string         `json:"license"`
	Modelfile    string         `json:"modelfile"`
	Parameters   string         `json:"parameters"`
	Template     string         `json:"template"`
	Details      ollamaDetails  `json:"details"`
	ModelInfo    map[string]any `json:"model_info"`
	Capabilities []string       `json:"capabilities"`
	ModifiedAt   time.Time      `json:"modified_at"`

	System   string          `json:"system,omitempty"`
	Messages json.RawMessage `json:"messages,omitempty"`
	Renderer string          `json:"renderer,omitempty"`
	Parser   string          `json:"parser,omitempty"`
	Tensors  []Tensor        `json:"tensors,omitempty"`
}

// show serves /api/show.
func (s *Server) show(w http.ResponseWriter, r *http.Request) {
	o, ok := s.readObject(w, r)
	if !ok {
		return
	}
	name := o.ollamaModel()
	var verbose bool
	var system string
	o.flag("verbose", &verbose)
	o.text("system", &system, MaxBody)
	o.text("template", new(string), MaxBody) // Ollama ignores it, too
	var options map[string]json.RawMessage
	if raw := o.modelfileField("options"); raw != nil && json.Unmarshal(raw, &options) != nil {
		o.wrong("options", raw, "an object")
	}
	if !s.checked(w, o) {
		return
	}
	show := s.cfg.Library.Show
	if l, ok := s.cfg.Library.(VerboseLibrary); ok && verbose {
		show = l.ShowVerbose
	}
	m, err := show(r.Context(), name)
	if err != nil {
		refuseOllama(w, s.explain(w, err))
		return
	}
	set := m.Settings.withSession(system, options)
	writeJSON(w, http.StatusOK, ollamaShown{License: m.License, Modelfile: set.modelfile(m.Name), Parameters: m.Settings.parameterTable(), Template: m.Template,
		Details: detailsOf(m.Model), ModelInfo: modelInfo(m), Capabilities: notNil(m.Capabilities), ModifiedAt: m.Modified,
		System: set.System, Messages: set.Messages, Renderer: set.Renderer, Parser: set.Parser, Tensors: m.Tensors})
}

// withSession overlays the values of /set in `ollama run`, which its /show sends along.
func (s ModelSettings) withSession(system string, options map[string]json.RawMessage) ModelSettings {
	s.System = cmp.Or(system, s.System)
	var all map[string]json.RawMessage
	if json.Unmarshal(s.Parameters, &all) != nil || all == nil {
		all = map[string]json.RawMessage{}
	}
	maps.Copy(all, options)
	s.Parameters, _ = json.Marshal(all)
	return s
}

// modelInfo is the file's metadata, with the context length that is enforced: that
// is what clients read it for. The one of the training is kept beside it.
func modelInfo(m ModelDetail) map[string]any {
	info := make(map[string]any, len(m.Metadata)+1)
	info["general.parameter_count"] = m.Parameters
	maps.Copy(info, m.Metadata)
	if key := m.Family + ".context_length"; m.ContextLength > 0 {
		if trained, ok := info[key]; ok {
			info["tandem.trained_context_length"] = trained
		}
		info[key] = m.ContextLength
	}
	return info
}

// remove serves /api/delete. As with Ollama the response is empty, unless copies of the model are left
// or ?local asks for the details.
func (s *Server) remove(w http.ResponseWriter, r *http.Request) {
	o, ok := s.readObject(w, r)
	if !ok {
		return
	}
	name := o.ollamaModel()
	if !s.checked(w, o) {
		return
	}
	local := r.URL.Query().Has("local")
	left, err := s.removeModel(r.Context(), name, local)
	if !local {
		left.Freed = contract.Freed{}
		left.WeightsUsedBy = nil
	}
	notes := slices.Concat(left.Warnings, left.Pending)
	if len(left.RemainsOn) > 0 {
		notes = append(notes, "the model remains on "+strings.Join(left.RemainsOn, ", "))
	}
	if len(left.DeletedOn) > 0 {
		notes = append(notes, "the model is also deleted on "+strings.Join(left.DeletedOn, ", "))
	}
	if err != nil || len(notes)+len(left.WeightsUsedBy) == 0 && left.Freed == (contract.Freed{}) {
		s.done(w, err, http.StatusOK)
		return
	}
	armWrite(w, s.cfg.WriteTimeout)
	setWarning(w, o.unknown, slices.Concat(notes, o.notes))
	writeJSON(w, http.StatusOK, left)
}

func (s *Server) removeModel(ctx context.Context, name string, local bool) (contract.Removal, error) {
	if jobs, ok := s.cfg.Library.(jobLibrary); ok {
		return jobs.Remove(ctx, name, local)
	}
	if cluster, ok := s.cfg.Library.(ClusterLibrary); ok && !local {
		return contract.Removal{}, cluster.DeleteInCluster(ctx, name)
	}
	return contract.Removal{}, s.cfg.Library.Delete(ctx, name)
}

// duplicate serves /api/copy.
func (s *Server) duplicate(w http.ResponseWriter, r *http.Request) {
	o, ok := s.readObject(w, r)
	if !ok {
		return
	}
	from, to := o.model("source"), o.model("destination")
	if !s.checked(w, o) {
		return
	}
	s.done(w, s.cfg.Library.Copy(r.Context(), from, to), http.StatusOK)
}

// readObject reads the body of one of Ollama's management routes.
func (s *Server) readObject(w http.ResponseWriter, r *http.Request) (*object, bool) {
	body, err := s.readBody(w, r)
	if err != nil {
		refuseOllama(w, s.explain(w, err))
		return nil, false
	}
	return decodeBody(body), true
}

// checked ends the reading of a body: what is unknown is named, a fault refused.
func (s *Server) checked(w http.ResponseWriter, o *object) bool {
	o.rest()
	setWarning(w, o.unknown, o.notes)
	if o.err != nil {
		refuseOllama(w, s.explain(w, o.err))
		return false
	}
	return true
}

// done answers with a status and no body, or refuses.
func (s *Server) done(w http.ResponseWriter, err error, status int) {
	armWrite(w, s.cfg.WriteTimeout)
	if err != nil {
		refuseOllama(w, s.explain(w, err))
		return
	}
	w.WriteHeader(status)
}
