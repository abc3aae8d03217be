package usage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/capacity"
	"tandem/internal/habit"
	"tandem/node/internal/datadir"
	"tandem/node/internal/rpc"
	"tandem/node/internal/telemetry"
	"tandem/xfer"
)

// Unlike the totals, the visits of the whole cluster are on every node, so that any of them can
// forecast. A node exchanges them with its peers after it has added some, has started or has slept.

const (
	habitsFile    = "habits.json"
	habitsVersion = 1
	serviceHabits = "habits" // takes the caller's visits, and returns all that the node knows
)

// habits is the stored form of the visits, and the message of serviceHabits.
type habits struct {
	Version int           `json:"version"`
	Visits  habit.History `json:"visits"`
}

// Visits returns when the cluster's models were used.
func (s *Store) Visits() habit.History {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.mu.visits)
}

// Workload is how a model has been used in the cluster.
func (s *Store) Workload(model string) (w capacity.Workload) {
	s.mu.Lock()
	load, longest := s.mu.visits.Usual(model)
	s.mu.Unlock()
	if load.Requests == 0 {
		return w
	}
	requests := float64(load.Requests)
	mean := capacity.Traffic{Prompt: float64(max(0, load.PromptTokens-load.CachedTokens)) / requests, Response: float64(load.OutputTokens) / requests, Streams: 1}
	for range min(load.Requests, 2*capacity.SessionTurns) { // a few requests count as little as they would one by one
		w.Traffic = w.Traffic.With(mean)
	}
	w.Requests = int(min(load.Requests, capacity.SessionTurns))
	w.Context = int(min(longest, capacity.ContextMax))
	return w
}

func (s *Store) recordVisit(r *telemetry.RequestTimeline) {
	load := habit.Load{Requests: 1, PromptTokens: int64(r.PromptTokens), CachedTokens: int64(r.CachedTokens), OutputTokens: int64(r.CompletionTokens), Milliseconds: int64(r.Seconds * 1000)}
	visit := habit.Visit{Model: r.Model, Entry: member.ID(s.env.ID).Short(), Node: r.Node, First: r.Began.Unix(), Last: time.Now().Unix(), Longest: load.PromptTokens, Load: load}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.visits = s.mu.visits.Add(visit)
	s.mu.visitsUnsaved, s.mu.visitsUnshared = true, true
}

func (s *Store) mergeHabits(h habits) error {
	if h.Version != habitsVersion {
		return fmt.Errorf("format version %d is not supported (supported: %d)", h.Version, habitsVersion)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if merged := s.mu.visits.Merge(h.Visits, time.Now()); !slices.Equal(merged, s.mu.visits) {
		s.mu.visits, s.mu.visitsUnsaved = merged, true
		s.scheduleSave()
	}
	return nil
}

func (s *Store) readHabits() {
	var h habits
	data, err := datadir.ReadFile(filepath.Join(s.dir, habitsFile), historyBytesMax)
	if err == nil {
		err = json.Unmarshal(data, &h)
	}
	if err == nil {
		err = s.mergeHabits(h)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		s.env.Log.Warn("cannot read when models were used; the peers' copy replaces it", "file", habitsFile, "error", err)
	}
}

func (s *Store) saveHabits() error {
	s.mu.Lock()
	unsaved := s.mu.visitsUnsaved
	s.mu.visitsUnsaved = false
	s.mu.Unlock()
	if !unsaved {
		return nil
	}
	return writeJSON(filepath.Join(s.dir, habitsFile), habits{habitsVersion, s.Visits()})
}

// expectNewVisits has the next save exchange visits, since the peers may have recorded some meanwhile.
func (s *Store) expectNewVisits() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.visitsUnshared = true
	s.scheduleSave()
}

// shareHabits needs no retry: each exchange carries everything, so the next one makes up for a failure.
func (s *Store) shareHabits(ctx context.Context) {
	s.mu.Lock()
	unshared := s.mu.visitsUnshared
	s.mu.visitsUnshared = false
	s.mu.Unlock()
	if !unshared {
		return
	}
	own := habits{habitsVersion, s.Visits()}
	askPeers(ctx, s, func(ctx context.Context, peer member.ID, theirs *habits) error {
		if err := rpc.Call(ctx, s.mesh.Link, peer, serviceHabits, own, theirs, historyBytesMax); err != nil {
			return err
		}
		return s.mergeHabits(*theirs)
	})
}

func (s *Store) serveHabits(_ context.Context, stream *xfer.Stream) error {
	if err := stream.SetDeadline(time.Now().Add(askTimeout)); err != nil {
		return err
	}
	var theirs habits
	if err := rpc.ReadJSON(stream, historyBytesMax, &theirs); err != nil {
		return err
	}
	if err := s.mergeHabits(theirs); err != nil {
		return err
	}
	return rpc.WriteJSON(stream, habits{habitsVersion, s.Visits()})
}
