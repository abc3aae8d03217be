package node

import (
	"cmp"
	"context"
	"errors"

	"tandem/node/api"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

var _ api.VerboseLibrary = (*library)(nil)

func (l *library) Show(ctx context.Context, name string) (api.ModelDetail, error) {
	detail, _, err := l.show(ctx, name)
	return detail, refusal(name, err)
}

// ShowVerbose implements api.VerboseLibrary.
func (l *library) ShowVerbose(ctx context.Context, name string) (api.ModelDetail, error) {
	detail, path, err := l.show(ctx, name)
	if err != nil {
		return detail, refusal(name, err)
	}
	metadata, err := gguf.FullMetadata(path)
	detail.Metadata = plainMetadata(metadata)
	return detail, refusal(name, err)
}

// show also returns the path of the model's header.
func (l *library) show(ctx context.Context, name string) (api.ModelDetail, string, error) {
	m, f, err := l.store.Inspect(name)
	if l.node != nil && errors.Is(err, models.ErrNotFound) {
		there, ok, several := l.node.peers.meant(name, false)
		if ok {
			return l.node.showThere(ctx, there)
		}
		err = cmp.Or(several, err)
	}
	if err != nil {
		return api.ModelDetail{}, "", err
	}
	return modelDetail(l.describe(m), m.Settings, f), m.Path, nil
}

// showThere is show for a model that only peers have.
func (n *Node) showThere(ctx context.Context, m target) (api.ModelDetail, string, error) {
	head, err := n.headOf(ctx, m)
	if err != nil {
		return api.ModelDetail{}, "", err
	}
	f, err := gguf.Open(head)
	if err != nil {
		return api.ModelDetail{}, "", err
	}
	var card api.Model
	if cards := n.peers.cards(func(name string) bool { return name != m.Name }); len(cards) > 0 {
		card = cards[0]
	}
	m, err = n.peerTarget(m)
	return modelDetail(card, m.Settings, f), head, err
}

func modelDetail(card api.Model, s models.Settings, f *gguf.File) api.ModelDetail {
	detail := api.ModelDetail{Model: card, Template: cmp.Or(goTemplate(s), f.ChatTemplate), Metadata: plainMetadata(f.Metadata), Settings: api.ModelSettings(s)}
	for _, t := range f.Tensors {
		detail.Tensors = append(detail.Tensors, api.Tensor{Name: t.Name, Type: t.Type.String(), Shape: t.Shape})
	}
	return detail
}

// plainMetadata replaces arrays by their values, in place. Those not read become null.
func plainMetadata(metadata map[string]any) map[string]any {
	for key, value := range metadata {
		if a, ok := value.(gguf.Array); ok && a.Len == 0 {
			metadata[key] = []any{}
		} else if ok {
			metadata[key] = a.Values
		}
	}
	return metadata
}
