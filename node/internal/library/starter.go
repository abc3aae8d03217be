package library

import (
	"context"
	"slices"
	"strings"

	"tandem/node/internal/catalog"
	"tandem/node/models"
	"tandem/node/models/builtin"
)

// isStarter reports whether a model is one that nodes serve for lack of a better one.
func isStarter(name string) bool {
	repository, _, _ := strings.Cut(name, ":")
	return repository == builtin.Name || strings.EqualFold(repository, DefaultRef)
}

// servesStarter reports whether the default model is a starter that no --model asked for.
func (pv *Provider) servesStarter() bool {
	return len(pv.env.Config.Models) == 0 && isStarter(pv.runner.Readiness.OrDefault(""))
}

func (pv *Provider) betterThanStarter(m models.Model) bool {
	return !isStarter(m.Name) && m.Info.CanChat() && pv.canServe(m)
}

func (pv *Provider) canServe(m models.Model) bool {
	return pv.runner.Drivers.Supports(m) && pv.runner.Layouts.PlannedOffer(m).Fits
}

// HasOnlyStarter reports whether this node serves a starter, and the cluster neither has another chat
// model nor downloads one.
func (pv *Provider) HasOnlyStarter(ctx context.Context) bool {
	if !pv.library.onNode() || !pv.servesStarter() || pv.exists(pv.firstModel()) {
		return false
	}
	if _, ok := pv.store.Default(ctx, pv.betterThanStarter); ok || pv.peerPullsRealModel() {
		return false
	}
	return len(pv.fleet.Catalog.Listings(func(m catalog.Listing) bool {
		return !isStarter(m.Name) && slices.Contains(m.Capabilities, "tools")
	})) == 0
}

// peerPullsRealModel keeps a machine that joins during the first download from offering a second one.
func (pv *Provider) peerPullsRealModel() bool {
	for id, peer := range pv.fleet.Connected() {
		for name := range peer.Load.Pulls {
			if string(id) != pv.env.ID && !isStarter(name) {
				return true
			}
		}
	}
	return false
}

// noticeImports treats a model like a pulled one if a command has put it into the store while the node runs.
func (pv *Provider) noticeImports(list []models.Model) {
	if !pv.provided.Load() {
		return
	}
	for _, m := range list {
		if !m.Requested.After(pv.env.Started) {
			continue
		}
		if _, seen := pv.noticed.LoadOrStore(m.Digest, true); !seen {
			pv.replaceStarter(m)
		}
	}
}

// replaceStarter makes a chat model that was just pulled the default, in place of a starter. If
// it fails to load, the starter returns.
func (pv *Provider) replaceStarter(m models.Model) {
	pv.noticed.Store(m.Digest, true)
	starter := pv.runner.Readiness.OrDefault("")
	if !pv.servesStarter() || isStarter(pv.runner.Readiness.Chosen()) || !pv.betterThanStarter(m) {
		return
	}
	pv.runner.Readiness.SetDefault(m.Name)
	pv.setOwnDefault(m.Name)
	pv.env.Log.Info("no --model: the pulled model becomes the default", "model", m.Name)
	pv.env.Go(func() {
		if err := pv.warm(pv.env.Stopping, m.Name); err != nil && pv.env.Stopping.Err() == nil {
			pv.env.Log.Warn("the pulled model cannot be loaded; the default stays", "model", m.Name, "default", starter, "error", err)
			pv.runner.Readiness.SetDefault(starter)
			pv.setOwnDefault(starter)
		} else if err == nil {
			pv.remember(nominee{name: m.Name, fresh: !pv.exists(pv.firstModel())})
		}
		pv.reportChanged()
	})
}
