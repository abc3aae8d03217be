package node

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tandem/node/api"
	"tandem/node/models"
	"tandem/node/models/builtin"
	"tandem/node/models/gguf"
)

// openStore opens the model store of a configuration. Several processes may:
// the store's own files change by rename only.
func openStore(c Config, log *slog.Logger) (*models.Store, error) {
	mc := models.Config{Dir: filepath.Join(c.DataDir, "models"), Builtin: builtin.GGUF, BuiltinName: builtin.Name, Logger: log, Free: c.FreeDisk}
	home, err := os.UserHomeDir()
	if err != nil {
		home = ""
	}
	mc.KnownPlaces(os.Getenv, home)
	return models.Open(mc)
}

// OpenLibrary opens the models of a data folder without a node.
func OpenLibrary(c Config) (api.Library, error) {
	store, err := openStore(c, c.logger())
	if err != nil {
		return nil, err
	}
	return &library{store: store, context: c.Context}, nil
}

// ModelPath is the file of a model: of a path itself, or of a name in the store.
func ModelPath(c Config, ref string) (string, error) {
	if IsPath(ref) {
		return filepath.Abs(ref)
	}
	store, err := openStore(c, c.logger())
	if err != nil {
		return "", err
	}
	m, err := store.Resolve(ref)
	return m.Path, err
}

// IsPath tells whether a model reference is a file of this machine.
func IsPath(ref string) bool { return models.IsPath(ref) }

// ModelName is how a model is called in requests: a file without its folder and
// ending, anything else as it is written.
func ModelName(ref string) string {
	if !IsPath(ref) {
		return ref
	}
	base := filepath.Base(ref)
	if prefix, shards := gguf.ShardNames(base); shards != nil {
		return prefix
	}
	return strings.TrimSuffix(strings.TrimSuffix(base, ".gguf"), ".GGUF")
}

// MeantModel finds which models of a list a short name means; "": none. The error is
// that there are several.
func MeantModel(name string, list []string) (string, error) {
	full, err := models.Meant(name, list)
	var several *models.AmbiguousError
	if err != nil && !errors.As(err, &several) {
		return "", nil
	}
	return full, err
}

// library is the store as the API sees it. Without a node nothing is loaded.
type library struct {
	store   *models.Store
	node    *Node // nil: only files
	context int   // of one request

	definitions memo[string, *models.Definition] // of models that peers have
	templates   memo[templateKey, *answerFormat]
}

func (l *library) List(ctx context.Context) ([]api.Model, error) {
	out, err := l.here(ctx)
	if err != nil {
		return nil, refusal("", err)
	}
	if l.node != nil {
		have := func(name string) bool {
			return slices.ContainsFunc(out, func(m api.Model) bool { return m.Name == name })
		}
		out = append(out, l.node.peers.cards(have)...)
	}
	return out, nil
}

// here are the models on this machine.
func (l *library) here(ctx context.Context) ([]api.Model, error) {
	list, err := l.store.List(ctx)
	return l.describeAll(list), err
}

func (l *library) describeAll(list []models.Model) []api.Model {
	out := make([]api.Model, 0, len(list))
	for _, m := range list {
		out = append(out, l.describe(m))
	}
	return out
}

// describe is one model of a list; the context is the one enforced here.
func (l *library) describe(m models.Model) api.Model {
	out := api.Model{Name: m.Name, Digest: m.Digest, Size: m.Size, Modified: m.Modified, Family: m.Info.Architecture, Parameters: m.Info.Parameters,
		Quantization: m.Info.Quantization, ContextLength: l.context, Source: string(m.Source), License: m.License, Origin: m.Origin, DefinitionID: m.Definition().ID()}
	switch {
	case m.Info.IsEmbedding:
		out.Capabilities = []string{"embedding"}
		if m.Info.IsReranker {
			out.Capabilities = []string{rerankCapability}
		}
		out.ContextLength = min(l.context, m.Info.ContextLength)
	default:
		out.Capabilities = []string{"completion"}
		if m.Info.CanChat() || goTemplate(m.Settings) != "" {
			out.Capabilities = append(out.Capabilities, "tools")
		}
	}
	if l.node != nil {
		out.Loaded = l.node.isLoaded(m.Name)
		out.Default = l.node.isDefault(m.Name)
		out.Memory = l.node.wouldTake(m)
		if !m.Info.IsEmbedding {
			out.ContextLength = l.node.offer(m).limit
		}
	}
	return out
}

func (l *library) Loaded() []api.LoadedModel {
	if l.node == nil {
		return nil
	}
	var out []api.LoadedModel
	for _, p := range l.node.pool.Loaded() {
		m, err := l.store.Resolve(p.Spec.Model)
		if err != nil {
			m = models.Model{Name: p.Spec.Model}
		}
		card := l.describe(m)
		if !p.Spec.Embeddings {
			card.ContextLength = p.Stats.Context
		}
		out = append(out, api.LoadedModel{Model: card, MemoryBytes: p.Memory.Total() + p.Memory.Device, GPUBytes: p.Memory.Device, Expires: p.Expires,
			Running: p.Running, Queued: p.Queued, Node: l.node.cfg.Name})
	}
	return out
}

func (l *library) Pull(ctx context.Context, ref string, progress func(api.PullProgress)) error {
	defer l.changed()
	var bytes int64
	pull := l.store.Pull
	if l.node != nil {
		pull = l.node.pull
	}
	if l.node == nil && IsPath(ref) { // only a person at this machine may name its files
		pull = l.store.Import
	}
	_, err := pull(ctx, ref, func(p models.Progress) {
		bytes = max(bytes, p.Total)
		progress(api.PullProgress{Status: p.Status, Digest: p.Digest, Total: p.Total, Completed: p.Completed})
	})
	if l.node != nil {
		l.node.events.emit(pullFinished(ref, bytes, err))
	}
	if errors.Is(err, models.ErrNotFound) { // it says what there is where it was looked for
		return withStatus(http.StatusNotFound, "model_not_found", err)
	}
	return refusal(ref, err)
}

func pullFinished(ref string, bytes int64, err error) PullFinished {
	done := PullFinished{Ref: ref, Bytes: bytes}
	if err != nil {
		done.Error = err.Error()
	}
	return done
}

func (l *library) Delete(ctx context.Context, name string) error {
	known := name
	if m, err := l.store.Resolve(name); err == nil {
		known = m.Name
	}
	err := l.remove(ctx, name)
	if err == nil && l.node != nil {
		l.node.follow.deleted(known)
	}
	return err
}

// remove deletes a model, which may come back if the nodes have agreed on that. One that
// stays is not unloaded.
func (l *library) remove(ctx context.Context, name string) error {
	if err := l.store.MayDelete(name); errors.Is(err, models.ErrNotFound) { // it says which model has the short name
		return withStatus(http.StatusNotFound, "model_not_found", err)
	} else if err != nil {
		return refusal(name, err)
	}
	if err := l.Unload(ctx, name); err != nil {
		return err
	}
	defer l.changed()
	return refusal(name, l.store.Delete(name))
}

func (l *library) Copy(ctx context.Context, from, to string) error {
	return l.Create(ctx, api.CreateModel{Name: to, From: from})
}

func (l *library) Create(ctx context.Context, c api.CreateModel) error {
	defer l.changed()
	r := models.Recipe{From: c.From, Files: c.Files, Adapters: c.Adapters, Settings: models.Settings(c.Settings), License: c.License}
	if _, err := l.store.Resolve(c.From); errors.Is(err, models.ErrNotFound) && len(c.Files) == 0 {
		if _, badName := models.ParseName(c.Name); badName != nil {
			err = badName
		} else if l.node != nil {
			err = l.createFromPeers(ctx, c.Name, r)
		}
		return refusal(c.From, err)
	}
	_, err := l.store.Build(ctx, c.Name, r)
	if errors.Is(err, models.ErrNotFound) { // it names the blob
		return withStatus(http.StatusNotFound, "model_not_found", err)
	}
	return refusal(c.Name, err)
}

// changed lets other nodes know soon.
func (l *library) changed() {
	if l.node != nil {
		l.node.told.changed()
	}
}

func (l *library) HasBlob(digest string) bool { return l.store.HasBlob(digest) }

func (l *library) PutBlob(ctx context.Context, digest string, r io.Reader) error {
	return refusal(digest, l.store.PutBlob(ctx, digest, r))
}

func (l *library) Unload(ctx context.Context, name string) error {
	m, err := l.store.Resolve(name)
	var broken *models.BrokenError
	if errors.As(err, &broken) { // perhaps since it was loaded
		m.Name, err = broken.Name, nil
	}
	if err != nil {
		return refusal(name, err)
	}
	if l.node == nil {
		return nil
	}
	return refusal(name, l.node.unload(ctx, m.Name))
}
