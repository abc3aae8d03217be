package library

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/internal/contract"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/wake"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

// ModelDefaults returns what the Modelfile and the GGUF of a model, on any node, add to its requests.
func (l *Library) ModelDefaults(ctx context.Context, name string) (api.ModelDefaults, error) {
	m, err := l.Names.ResolveReadable(ctx, name)
	if err != nil {
		return api.ModelDefaults{}, rpc.Refusal(name, err)
	}
	d := api.ModelSettings(m.Settings).Defaults()
	sampling, err := l.fileSampling(ctx, m)
	if refusal, ok := errors.AsType[*contract.Error](err); ok && refusal.Code == wake.CodeNotWoken {
		return api.ModelDefaults{}, err
	}
	if err != nil { // if the request needs the header too, it fails with the cause
		d.Warnings = append(d.Warnings, "the GGUF's sampling defaults are not applied: its header is not available yet")
	}
	d.Sampling = []byte(sampling)
	return d, nil
}

// fileSampling returns gguf.Summary.Sampling. For a peer's model it reads the header, which
// tokenizing needs anyway, and which nodes of every release send.
func (l *Library) fileSampling(ctx context.Context, m reports.Target) (string, error) {
	if m.Local {
		return m.Info.Sampling, nil
	}
	return l.samplings.get(m.Digest, func() (string, error) {
		path, err := l.Copier.FetchHeader(ctx, m)
		if err != nil {
			return "", err
		}
		f, err := gguf.Open(path)
		if err != nil {
			return "", err
		}
		return f.Sampling, nil
	})
}

// GoTemplate is the model's TEMPLATE. Beside a renderer, a Go template is only a placeholder, and the
// GGUF's own template stands in for the renderer. Jinja can only be the owner's choice, so it wins.
func GoTemplate(s models.Settings) string {
	if s.Renderer != "" && !chat.IsJinja(s.Template) {
		return ""
	}
	return s.Template
}

// templateKey identifies a TEMPLATE applied to a vocabulary.
type templateKey struct {
	base   *prompt.Format
	source string
}

// WithTemplate returns the reader for a model's requests: r, with the model's TEMPLATE if
// it has one. Engines and vocabularies are shared by weights, but templates go with names.
func (l *Library) WithTemplate(r *prompt.Model, m reports.Target) (*prompt.Model, error) {
	source := GoTemplate(m.Settings)
	if source == "" || r.Pooled {
		return r, nil
	}
	format, err := l.templates.get(templateKey{r.Format, source}, func() (*prompt.Format, error) {
		return r.Format.WithModelfile(r.Vocab, source, func(err error) {
			l.env.Log.Warn("the model's TEMPLATE is unsupported; using the GGUF's chat template", "model", m.Name, "error", err)
		})
	})
	if err != nil {
		return nil, &models.BrokenError{Name: m.Name, Err: fmt.Errorf("its TEMPLATE: %w", err)}
	}
	with := *r
	with.Format = format
	return &with, nil
}

// memoMax bounds the entries of a memo.
const memoMax = 64

// memo caches successful results, and evicts an arbitrary one when it is full.
type memo[K comparable, V any] struct {
	mu     sync.Mutex
	values map[K]V
}

func (m *memo[K, V]) get(key K, compute func() (V, error)) (V, error) {
	m.mu.Lock()
	value, ok := m.values[key]
	m.mu.Unlock()
	if ok {
		return value, nil
	}
	value, err := compute()
	if err != nil {
		return value, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.values == nil {
		m.values = map[K]V{}
	}
	for old := range m.values {
		if len(m.values) < memoMax {
			break
		}
		delete(m.values, old)
	}
	m.values[key] = value
	return value, nil
}
