package pipeline

import (
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"tandem/internal/platform"
	"tandem/node/internal/datadir"
	"tandem/node/internal/pipeline/wire"
	"tandem/scheduler"
)

const (
	historyFile     = "pipelines.json"
	historyVersion  = 1
	historyPlans    = 128
	historyBytesMax = 1 << 20
)

// history remembers the last plan of each model, so that its prefix caches stay usable after
// a restart, and the speed of this node's stages. Heads and stages both record plans, because
// another node may lead next time.
type history struct {
	path string
	log  *slog.Logger

	mu     sync.Mutex
	stored storedHistory
}

type storedHistory struct {
	Version int         `json:"version"`
	Speed   wire.Speed  `json:"speed"`
	Plans   []wire.Plan `json:"plans"` // oldest first
	// Equal lists the cuts of unproved models whose stages were found to equal the whole, oldest first.
	Equal []string `json:"equal,omitempty"`
}

func openHistory(dir string, log *slog.Logger) *history {
	h := &history{path: filepath.Join(dir, historyFile), log: log}
	f, err := platform.Open(h.path)
	if err == nil {
		defer f.Close()
		err = json.NewDecoder(io.LimitReader(f, historyBytesMax)).Decode(&h.stored)
	}
	if err != nil || h.stored.Version != historyVersion {
		if !errors.Is(err, os.ErrNotExist) {
			log.Warn("earlier pipeline plans are unreadable; models may be cut differently", "file", h.path, "version", h.stored.Version, "error", err)
		}
		h.stored = storedHistory{Version: historyVersion}
	}
	return h
}

func (h *history) lookup(digest string) (plan wire.Plan, speed wire.Speed) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if i := slices.IndexFunc(h.stored.Plans, func(p wire.Plan) bool { return p.Digest == digest }); i >= 0 {
		plan = h.stored.Plans[i]
	}
	return plan, h.stored.Speed
}

// OwnStages lists the digests of the split models in whose last plan this node has a stage.
func (p *Manager) OwnStages() (digests []string) {
	p.history.mu.Lock()
	plans := slices.Clone(p.history.stored.Plans)
	p.history.mu.Unlock()
	for _, plan := range plans {
		if slices.ContainsFunc(plan.Stages, func(s scheduler.Stage) bool { return s.Node == p.self() }) && p.fleet.IsSplit(plan.Digest) {
			digests = append(digests, plan.Digest)
		}
	}
	return digests
}

func (h *history) recordPlan(plan wire.Plan) {
	if plan.Trial {
		return
	}
	h.update(func(s *storedHistory) {
		others := slices.DeleteFunc(s.Plans, func(p wire.Plan) bool { return p.Digest == plan.Digest })
		s.Plans = append(others[max(0, len(others)+1-historyPlans):], plan)
	})
}

func (h *history) update(change func(*storedHistory)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(&h.stored)
	data, err := json.Marshal(h.stored)
	if err == nil {
		err = datadir.WriteFile(h.path, data)
	}
	if err != nil {
		h.log.Warn("pipeline plans cannot be saved; models may be cut differently after a restart", "error", err)
	}
}
