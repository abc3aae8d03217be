package library

import (
	"cmp"
	"context"

	"tandem/internal/presence"
	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/node/models/gguf"
)

var _ api.VerboseLibrary = (*Library)(nil)

func (l *Library) Show(ctx context.Context, name string) (api.ModelDetail, error) {
	detail, _, err := l.show(ctx, name)
	return detail, rpc.Refusal(name, err)
}

// ShowVerbose implements api.VerboseLibrary.
func (l *Library) ShowVerbose(ctx context.Context, name string) (api.ModelDetail, error) {
	detail, path, err := l.show(ctx, name)
	if err != nil || path == "" {
		return detail, rpc.Refusal(name, err)
	}
	metadata, err := gguf.FullMetadata(path)
	detail.Metadata = plainMetadata(metadata)
	return detail, rpc.Refusal(name, err)
}

// show also returns the path of the model's header.
func (l *Library) show(ctx context.Context, name string) (api.ModelDetail, string, error) {
	m, f, err := l.store.Inspect(name)
	if err == nil && l.Names.fate(m).Obsolete {
		m, err = models.Model{}, models.ErrNotFound
	}
	if there, ok := l.Names.superseding(m); ok {
		return l.showThere(ctx, there)
	}
	if l.onNode() && lacksFile(err) {
		there, ok, several := l.fleet.Catalog.Resolve(name)
		if ok {
			return l.showThere(ctx, there)
		}
		if err = cmp.Or(several, err); several == nil {
			if copies := l.Names.absentCopies(name); len(copies) > 0 {
				return l.showAway(ctx, copies[0].Listing)
			}
		}
	}
	if err != nil {
		return api.ModelDetail{}, "", err
	}
	return modelDetail(l.describe(m), m.Settings, f), m.Path, nil
}

// showThere is show for a model that only peers have.
func (l *Library) showThere(ctx context.Context, m reports.Target) (api.ModelDetail, string, error) {
	head, err := l.Copier.peekHeader(ctx, m)
	// Editors show every listed model, which must neither wake a node nor wait for all its hashes.
	unread := l.fleet.Catalog.Listings(func(c catalog.Listing) bool {
		return c.Name == m.Name && (m.Digest == "" || presence.Of(c.Holder.State).CanBeWoken)
	})
	if err != nil && len(unread) > 0 {
		return l.showAway(ctx, unread[0])
	}
	if err != nil {
		return api.ModelDetail{}, "", err
	}
	f, err := gguf.Open(head)
	if err != nil {
		return api.ModelDetail{}, "", err
	}
	var card contract.Model
	if cards := l.fleet.Catalog.RemoteModels(func(name string) bool { return name != m.Name }); len(cards) > 0 {
		card = cards[0]
	}
	m, err = l.Names.peerTarget(m)
	card.Capabilities = l.withDerived(card.Capabilities, f.Summary, m.Settings) // older peers do not list them
	return modelDetail(card, m.Settings, f), head, err
}

func modelDetail(card contract.Model, s models.Settings, f *gguf.File) api.ModelDetail {
	detail := api.ModelDetail{Model: card, Template: cmp.Or(GoTemplate(s), f.ChatTemplate), Metadata: plainMetadata(f.Metadata), Settings: api.ModelSettings(s), Sampling: f.Sampling}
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

// showAway shows a model whose file cannot be read now: from its header if that is stored here, and
// else from its card. Some editors show no model at all if one that is listed fails.
func (l *Library) showAway(ctx context.Context, c catalog.Listing) (api.ModelDetail, string, error) {
	if head, err := l.store.CopyHead(ctx, peerModel(c.Target(), nil), nil); err == nil {
		if f, err := gguf.Open(head); err == nil {
			return modelDetail(c.Model, models.Settings{}, f), head, nil
		}
	}
	return api.ModelDetail{Model: c.Model, Metadata: map[string]any{"general.architecture": c.Family}}, "", nil
}
