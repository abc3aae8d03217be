package library

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/node/models"
)

var _ api.TrashLibrary = (*Library)(nil)

// restoreTimeout allows for reading a model's files once.
const restoreTimeout = 10 * time.Minute

// heldTrash is an entry of some node's trash.
type heldTrash struct {
	contract.Trashed
	peer   member.ID // "": this node
	layers bool      // of an unfinished pull
}

// Trash implements api.TrashLibrary.
func (l *Library) Trash(ctx context.Context) contract.Trash {
	entries, warnings := l.findTrash(ctx, "")
	list := contract.Trash{Models: []contract.Trashed{}, Warnings: warnings}
	for _, e := range entries {
		if e.layers {
			list.Layers = append(list.Layers, e.Trashed)
			continue
		}
		list.Models = append(list.Models, e.Trashed)
	}
	return list
}

// findTrash asks all nodes for the entries with a name or ID, or for all. The oldest come first.
func (l *Library) findTrash(ctx context.Context, nameOrID string) (entries []heldTrash, warnings []string) {
	warnings = l.askPeers(ctx, modelQuery{Op: queryTrash, Name: nameOrID}, modelQueryTimeout, func(id member.ID, reply modelReply) {
		for _, t := range reply.Trash {
			entries = append(entries, heldTrash{Trashed: t, peer: id})
		}
		for _, t := range reply.Layers {
			entries = append(entries, heldTrash{Trashed: t, peer: id, layers: true})
		}
	})
	for _, t := range l.ownTrash(nameOrID) {
		entries = append(entries, heldTrash{Trashed: t})
	}
	for _, t := range l.ownUnfinishedLayers(nameOrID) {
		entries = append(entries, heldTrash{Trashed: t, layers: true})
	}
	slices.SortStableFunc(entries, func(a, b heldTrash) int { return a.Since.Compare(b.Since) })
	return entries, warnings
}

// askPeers calls got for each peer's reply, one at a time. It returns a sentence for each node that has
// not answered, except for those of older releases, which have no trash.
func (l *Library) askPeers(ctx context.Context, q modelQuery, timeout time.Duration, got func(member.ID, modelReply)) (warnings []string) {
	if !l.onNode() {
		return nil
	}
	ids := l.fleet.Responding()
	replies := make([]modelReply, len(ids))
	errs := make([]error, len(ids))
	var wg sync.WaitGroup
	for i, id := range ids {
		wg.Go(func() { replies[i], errs[i] = l.queryModels(ctx, id, q, timeout) })
	}
	wg.Wait()
	for i, id := range ids {
		if errs[i] == nil {
			got(id, replies[i])
		} else if !errors.Is(errs[i], errOlderPeer) {
			warnings = append(warnings, fmt.Sprintf("the trash of %s is left out: %v", l.fleet.Name(id), errs[i]))
		}
	}
	for _, node := range l.fleet.Catalog.Absent() {
		warnings = append(warnings, fmt.Sprintf("the trash of %s is left out: that node is away", node.Name))
	}
	return warnings
}

func (l *Library) ownTrash(nameOrID string) []contract.Trashed {
	return l.describeTrash(l.store.Trash(nameOrID), models.TrashKept)
}

func (l *Library) ownUnfinishedLayers(nameOrID string) []contract.Trashed {
	return l.describeTrash(l.store.UnfinishedLayers(nameOrID), models.SliceKept)
}

func (l *Library) describeTrash(items []models.Trashed, kept time.Duration) (list []contract.Trashed) {
	for _, t := range items {
		entry := contract.Trashed{ID: t.ID, Name: t.Name, Size: t.Size, Held: t.Held, Replaced: t.Replaced, Since: t.Since, Expires: t.Since.Add(kept)}
		if l.onNode() {
			entry.Node = l.env.Config.Name
		}
		list = append(list, entry)
	}
	return list
}

// Restore implements api.TrashLibrary. Of the nodes that have the latest entry, it prefers this one.
func (l *Library) Restore(ctx context.Context, nameOrID string) (contract.Trashed, error) {
	entries, warnings := l.findTrash(ctx, nameOrID)
	entries = slices.DeleteFunc(entries, func(e heldTrash) bool { return e.layers })
	if len(entries) == 0 {
		return contract.Trashed{}, notInTrash(nameOrID, warnings)
	}
	chosen := entries[len(entries)-1]
	if i := slices.IndexFunc(entries, func(e heldTrash) bool { return e.ID == chosen.ID && e.peer == "" }); i >= 0 {
		_, err := l.restoreHere(ctx, chosen.ID)
		return entries[i].Trashed, err
	}
	reply, err := l.queryModels(ctx, chosen.peer, modelQuery{Op: queryRestore, Name: chosen.ID}, restoreTimeout)
	if err == nil {
		l.awaitListing(ctx, chosen.Name, true, func(c catalog.Listing) bool {
			return c.Holder.ID == chosen.peer && c.DefinitionID == reply.Definition.ID()
		})
	}
	return chosen.Trashed, err
}

func (l *Library) restoreHere(ctx context.Context, id string) (models.Model, error) {
	m, err := l.store.Restore(ctx, id)
	if errors.Is(err, models.ErrNotFound) {
		return m, notInTrash(id, nil)
	}
	if err == nil && l.onNode() {
		l.publishNow(ctx)
		l.changed()
	}
	return m, rpc.Refusal(id, err)
}

func notInTrash(nameOrID string, warnings []string) error {
	problem := fmt.Sprintf("model %q is not in the trash; `tandem models trash` lists it, and `tandem pull` brings back a model that was downloaded", nameOrID)
	return rpc.WithStatus(http.StatusNotFound, "model_not_found", errors.New(strings.Join(append([]string{problem}, warnings...), "; ")))
}

// EmptyTrash implements api.TrashLibrary.
func (l *Library) EmptyTrash(ctx context.Context, nameOrID string, everywhere bool) (contract.Emptied, error) {
	var shared []string
	if !everywhere && len(l.store.Trash(nameOrID)) > 0 {
		_, shared = l.sharers(ctx)
	}
	emptied, err := l.emptyOwnTrash(nameOrID)
	emptied.Warnings = shared
	if err != nil {
		return emptied, rpc.Refusal(nameOrID, err)
	}
	if everywhere {
		emptied.Warnings = l.askPeers(ctx, modelQuery{Op: queryEmptyTrash, Name: nameOrID}, modelEditTimeout, func(_ member.ID, reply modelReply) {
			emptied.Models = append(emptied.Models, reply.Emptied.Models...)
			emptied.Bytes += reply.Emptied.Bytes
		})
	}
	if nameOrID == "" || len(emptied.Models) > 0 {
		return emptied, nil
	}
	if elsewhere, _ := l.findTrash(ctx, nameOrID); len(elsewhere) > 0 {
		return emptied, rpc.WithStatus(http.StatusNotFound, "model_not_found",
			fmt.Errorf("model %q is not in this node's trash, but in that of %s; add --all", nameOrID, elsewhere[0].Node))
	}
	return emptied, notInTrash(nameOrID, emptied.Warnings)
}

func (l *Library) emptyOwnTrash(nameOrID string) (contract.Emptied, error) {
	defer l.changed() // the report has the free disk space
	names, freed, err := l.store.EmptyTrash(nameOrID)
	unfinished, layerBytes := l.store.RemoveUnfinishedLayers(nameOrID)
	return contract.Emptied{Models: append(append([]string{}, names...), unfinished...), Bytes: freed + layerBytes}, err
}
