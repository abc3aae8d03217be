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
func (l *Library) servesStarter() bool {
	return len(l.env.Config.Models) == 0 && isStarter(l.runner.OrDefault(""))
}

func (l *Library) betterThanStarter(m models.Model) bool {
	return !isStarter(m.Name) && m.Info.CanChat() && l.runner.Supports(m) && l.runner.PlannedOffer(m).Fits
}

// HasOnlyStarter reports whether this node serves a starter, and the cluster has no other chat model.
func (l *Library) HasOnlyStarter(ctx context.Context) bool {
	if !l.onNode() || !l.servesStarter() {
		return false
	}
	if _, ok := l.store.Default(ctx, l.betterThanStarter); ok {
		return false
	}
	return len(l.fleet.Catalog.Listings(func(m catalog.Listing) bool {
		return !isStarter(m.Name) && slices.Contains(m.Capabilities, "tools")
	})) == 0
}

// replaceStarter makes a chat model that was just pulled the default, in place of a starter. If
// it fails to load, the starter returns.
func (l *Library) replaceStarter(m models.Model) {
	starter := l.runner.OrDefault("")
	if !l.servesStarter() || !l.betterThanStarter(m) {
		return
	}
	l.runner.SetDefault(m.Name)
	l.store.Used(m.Name) // for the next start
	l.env.Log.Info("no --model: the pulled model becomes the default", "model", m.Name)
	l.env.Go(func() {
		if err := l.warm(l.env.Stopping, m.Name); err != nil && l.env.Stopping.Err() == nil {
			l.env.Log.Warn("the pulled model cannot be loaded; the default stays", "model", m.Name, "default", starter, "error", err)
			l.runner.SetDefault(starter)
			l.store.Used(starter)
			l.reportChanged()
		}
	})
}
