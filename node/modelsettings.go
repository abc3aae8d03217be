package node

import (
	"context"

	"tandem/node/api"
)

// Settings implements api.SettingsLibrary.
func (l *library) Settings(_ context.Context, name string) (api.ModelSettings, error) {
	if l.node == nil {
		m, err := l.store.Resolve(name)
		return api.ModelSettings(m.Settings), refusal(name, err)
	}
	m, err := l.node.find(name)
	return api.ModelSettings(m.Settings), refusal(name, err)
}

// peerTarget completes a model whose name only peers have.
func (n *Node) peerTarget(t target) (target, error) {
	if m, ok := n.byDigest(t.Digest); ok { // the same weights under another name
		m.Settings = t.Settings
		return target{Model: m, here: true}, nil
	}
	return t, nil
}

// withTemplate returns the reader to use for a model's requests.
func (n *Node) withTemplate(r *reader, _ target) (*reader, error) { return r, nil }
