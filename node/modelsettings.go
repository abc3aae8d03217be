package node

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"tandem/node/api"
	"tandem/node/chat"
	"tandem/node/engine"
	"tandem/node/models"
)

var _ api.DefaultsProvider = (*Node)(nil)

// ModelDefaults returns what the Modelfile of a model, on any node, adds to its requests.
func (n *Node) ModelDefaults(_ context.Context, name string) (api.ModelDefaults, error) {
	m, err := n.find(name)
	if err != nil {
		return api.ModelDefaults{}, refusal(name, err)
	}
	return api.ModelSettings(m.Settings).Defaults(), nil
}

// goTemplate is the model's TEMPLATE. Beside a renderer it is only a placeholder, and the
// GGUF's own template stands in for the renderer.
func goTemplate(s models.Settings) string {
	if s.Renderer != "" {
		return ""
	}
	return s.Template
}

// templateKey identifies a TEMPLATE applied to a vocabulary.
type templateKey struct {
	base   *answerFormat
	source string
}

// unsupportedTemplate stands for a TEMPLATE that could not be parsed. It never renders.
var unsupportedTemplate = new(chat.Template)

// withTemplate returns the reader for a model's requests: r, with the model's TEMPLATE if
// it has one. Engines and vocabularies are shared by weights, but templates go with names.
func (n *Node) withTemplate(r *reader, m target) (*reader, error) {
	source := goTemplate(m.Settings)
	if source == "" || r.pooled {
		return r, nil
	}
	format, err := n.library.templates.get(templateKey{r.format, source}, func() (*answerFormat, error) {
		format, err := r.format.withGoTemplate(r.vocab, source)
		if err == nil || r.format.plain.Capabilities().Fallback != "" {
			return format, err
		}
		n.log.Warn("the model's TEMPLATE is unsupported; using the GGUF's chat template", "model", m.Name, "error", err)
		own := *r.format
		own.modelfile = unsupportedTemplate
		return &own, nil
	})
	if err != nil {
		return nil, &models.BrokenError{Name: m.Name, Err: fmt.Errorf("its TEMPLATE: %w", err)}
	}
	with := *r
	with.format = format
	return &with, nil
}

// withGoTemplate prefers the TEMPLATE, as Ollama does, except where the GGUF's own template
// supports reasoning or tool calls and the TEMPLATE does not.
func (f *answerFormat) withGoTemplate(v engine.Vocab, source string) (*answerFormat, error) {
	t, err := f.plain.WithGoTemplate(source)
	if err != nil {
		return nil, err
	}
	with := *f
	with.modelfile = t
	caps, own := t.Capabilities(), f.plain.Capabilities()
	if own.Reasoning && !caps.Reasoning || own.Thinking && !caps.Thinking {
		return &with, nil
	}
	with.plain, with.markers = t, maps.Clone(f.markers)
	if caps.Tools || !f.tools.Capabilities().Tools {
		with.tools = t
	}
	for _, marker := range t.Markers() {
		if tokens, err := v.Tokenize(marker, true); err == nil && len(tokens) == 1 {
			with.markers[tokens[0]] = []byte(marker)
		}
	}
	return &with, nil
}

// templateWarnings says when a request is not rendered with the model's TEMPLATE.
func templateWarnings(model *reader, r *api.Request) []string {
	if t := model.format.modelfile; t == nil || r.Messages == nil || t == model.template(r) {
		return nil
	}
	why := "lacks its support for tools or reasoning"
	if model.format.modelfile == unsupportedTemplate {
		why = "is unsupported; see the node's log"
	}
	return []string{"the GGUF's chat template is used instead of the model's TEMPLATE, which " + why}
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
