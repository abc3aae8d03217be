package usage

import (
	"context"
	"fmt"
	"slices"
	"time"

	"tandem/internal/units"
)

// Preloads sums what it gained and cost to load models ahead of their usual time.
type Preloads struct {
	Count int64 `json:"count"`
	Used  int64 `json:"used"` // by a request, before the model was unloaded
	// SavedSeconds is the time for waking, loading and reading prefixes that those requests were spared.
	SavedSeconds float64 `json:"saved_seconds"`
	// IdleSeconds is how long the models were loaded before their first request, or in vain, and
	// AwakeSeconds how long machines would have slept without them.
	IdleSeconds  float64 `json:"idle_seconds"`
	AwakeSeconds float64 `json:"awake_seconds"`
}

func (p *Preloads) add(o Preloads) {
	p.Count += o.Count
	p.Used += o.Used
	p.SavedSeconds += o.SavedSeconds
	p.IdleSeconds += o.IdleSeconds
	p.AwakeSeconds += o.AwakeSeconds
}

// ExpectPreload announces a preload on this node. The caller must record its outcome once, at the
// latest when the model is unloaded or the node stops: HandOver waits for it.
func (s *Store) ExpectPreload() (record func(Preloads)) {
	recorded := make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.preloads = append(s.mu.preloads, recorded)
	return func(p Preloads) {
		s.add([]Row{{minuteOf(time.Now(), s.env.Config.Name), Totals{Preloads: p}}}, nil)
		close(recorded)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.mu.preloads = slices.DeleteFunc(s.mu.preloads, func(c chan struct{}) bool { return c == recorded })
	}
}

// awaitPreloads waits for the outcomes that are still expected.
func (s *Store) awaitPreloads(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	s.mu.Lock()
	expected := slices.Clone(s.mu.preloads)
	s.mu.Unlock()
	for _, recorded := range expected {
		select {
		case <-recorded:
		case <-ctx.Done():
			return
		}
	}
}

func (p Preloads) inWords() string {
	cost := units.Seconds(p.IdleSeconds) + " of idle memory"
	if p.AwakeSeconds > 0 {
		cost += " and " + units.Seconds(p.AwakeSeconds) + " awake"
	}
	if p.Used == 0 {
		return fmt.Sprintf("0 of %d preloads were used. They cost %s.", p.Count, cost)
	}
	return fmt.Sprintf("%d of %d preloads were used, and saved about %s of waiting. They cost %s.", p.Used, p.Count, units.Seconds(p.SavedSeconds), cost)
}
