package simulation

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// Invariant is something that holds whatever happens to a household.
type Invariant string

// The invariants. That no goroutine is left is checked by household.Run.
const (
	RequestsEnd       Invariant = "every request ends"
	RightText         Invariant = "a response has the right text"
	TrueReason        Invariant = "a request fails only for a true reason"
	NoOlderFile       Invariant = "a name never returns to an older file"
	DeletedStays      Invariant = "what was deleted stays deleted"
	DeletedKey        Invariant = "a deleted key is refused"
	CreatedKey        Invariant = "a created key is accepted"
	LoadsStop         Invariant = "loads stop when the models fit together"
	SleepersSleep     Invariant = "sleepers sleep again"
	NoVainWake        Invariant = "nothing wakes a node in vain"
	QuorumReturns     Invariant = "quorum returns"
	MembersRight      Invariant = "the members are exactly the machines"
	NothingIsLeftOver Invariant = "no reservation is left"
)

// Cause is the circumstance of a violation. It tells known faults from new ones, and excuses nothing.
type Cause string

// The causes. The empty one means that nothing unusual was going on.
const (
	NodeAway           Cause = "a node was away"
	NodeNotServing     Cause = "a node was paused or drained"
	NewestAway         Cause = "the nodes with the newest file were away"
	LateCopy           Cause = "a copy of the older file is dated after the update"
	Reinstalled        Cause = "a machine was reinstalled"
	ReinstalledSleeper Cause = "a machine was reinstalled while it slept"
	RotatedInAbsence   Cause = "the secret was changed while a node was away"
	PinOnSleeper       Cause = "a pin stays on a sleeper, although other nodes have room"
	EntryDiskFull      Cause = "the entry node's disk was full"
	UnplannedNode      Cause = "a node has --role prefill or --planner off"
	NeedsSleeper       Cause = "the models fit together only with a node that sleeps"
	HopelessModel      Cause = "the model fits not even all machines together"
)

// Violation is a broken invariant.
type Violation struct {
	Invariant Invariant
	Cause     Cause
	Detail    string
}

func (v Violation) String() string {
	if v.Cause == "" {
		return fmt.Sprintf("%q is broken: %s", v.Invariant, v.Detail)
	}
	return fmt.Sprintf("%q is broken (%s): %s", v.Invariant, v.Cause, v.Detail)
}

func (w *world) violate(broken Invariant, cause Cause, format string, args ...any) {
	w.locked(func() { w.violateLocked(broken, cause, format, args...) })
}

func (w *world) violateLocked(broken Invariant, cause Cause, format string, args ...any) {
	v := Violation{broken, cause, fmt.Sprintf(format, args...)}
	w.house.Notef("VIOLATION %v", v)
	w.result.Violations = append(w.result.Violations, v)
}

// absence says whether a command that began at some time could not reach all nodes. The caller
// holds the lock.
func (w *world) absence(since time.Time) (cause Cause) {
	for _, n := range w.nodes {
		switch {
		case n.installed.IsZero() || n.steady(since):
		case n.troubles[Pause] || n.troubles[Drain]:
			cause = NodeNotServing
		default:
			return NodeAway
		}
	}
	return cause
}

// aftermath is the earlier event, if any, from which a cluster is known not to recover. The caller
// holds the lock.
func (w *world) aftermath() Cause {
	switch {
	case slices.Contains(w.history, reinstalledAsleep):
		return ReinstalledSleeper
	case slices.Contains(w.history, rotatedInAbsence):
		return RotatedInAbsence
	case slices.Contains(w.history, Reinstall):
		return Reinstalled
	}
	return ""
}

// hopeless reports whether a model surely exceeds the memory of the whole household.
func (w *world) hopeless(m *model) bool {
	var layers int64
	for _, n := range w.nodes {
		layers += (n.plan.MemoryMiB + n.plan.GPUMiB - baseMiB) / layerMiB
	}
	return int64(m.Layers) > layers
}

// servable reports whether the nodes that have been steady since a time can surely serve the
// newest file of a model. The caller holds the lock.
func (w *world) servable(m *model, since time.Time) bool {
	var steady []Machine
	hasHead := false
	for _, n := range w.nodes {
		if !n.steady(since) {
			continue
		}
		if m.holders[n] && n.plan.holds(m.Model) {
			return true
		}
		steady = append(steady, n.plan)
		hasHead = hasHead || m.holders[n] && n.plan.decodes()
	}
	mustBeSplit := !m.Embedder && !slices.ContainsFunc(w.nodes, func(n *host) bool { return n.plan.mightHold(m.Model) })
	return mustBeSplit && hasHead && m.Layers <= stageLayers(steady)
}

func (w *world) judgeFailure(entry *host, m *model, began time.Time, r response, failure error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// A stream that has begun reports its failure with the status 200.
	honest := []int{http.StatusOK, http.StatusNotFound, http.StatusServiceUnavailable}
	switch {
	case r.err != nil && !entry.steady(began):
	case !slices.Contains(honest, r.status):
		var cause Cause
		if r.status == http.StatusInsufficientStorage {
			cause = EntryDiskFull
		}
		w.violateLocked(TrueReason, cause, "a request to %s for %s ended with %v", entry.plan.Name, m.Name, failure)
	case r.status == http.StatusNotFound && m.knownTo(entry) && entry.steady(began):
		w.violateLocked(TrueReason, w.aftermath(), "%s exists, but %s said %v", m.Name, entry.plan.Name, failure)
	case entry.steady(began) && m.settled(began) && w.servable(m, began):
		w.violateLocked(TrueReason, w.aftermath(), "healthy nodes can serve %s, but %s said %v", m.Name, entry.plan.Name, failure)
	}
}

// knownTo reports whether a model is still as it was set up, and a node has been there since.
func (m *model) knownTo(n *host) bool {
	return !m.busy && !m.doubtful && !m.changed.After(m.setUp) && n.installed.Before(m.setUp)
}

func (w *world) judgeOutput(entry *host, m *model, began time.Time, version int, output string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case version == 0:
		w.violateLocked(RightText, "", "no version of %s says %q", m.Name, output)
	case !entry.steady(began) || !m.settled(began) || !w.mustKnow(entry, m, began):
	case m.deleted:
		w.violateLocked(DeletedStays, m.cause, "%s serves %s", entry.plan.Name, m.Name)
	case version < m.newest:
		w.violateLocked(NoOlderFile, w.whyOlder(m, began), "%s serves version %d of %s instead of %d", entry.plan.Name, version, m.Name, m.newest)
	}
}

// whyOlder looks for the reason why an older file has answered. The caller holds the lock.
func (w *world) whyOlder(m *model, began time.Time) Cause {
	switch {
	case !slices.ContainsFunc(w.nodes, func(n *host) bool { return m.holders[n] && n.steady(began) }):
		return NewestAway
	case m.olderCopyIsLater(w.nodes):
		return LateCopy
	}
	return w.aftermath()
}

// olderCopyIsLater reports whether some machine has an older version in a file that is dated after
// one with the newest version.
func (m *model) olderCopyIsLater(nodes []*host) bool {
	var latestOlder, earliestNewest time.Time
	for _, n := range nodes {
		for i, digest := range m.digests[:m.newest] {
			info, err := os.Stat(filepath.Join(n.DataDir(), "models", "blobs", "sha256-"+digest))
			switch {
			case err != nil:
			case i+1 < m.newest && info.ModTime().After(latestOlder):
				latestOlder = info.ModTime()
			case i+1 == m.newest && (earliestNewest.IsZero() || info.ModTime().Before(earliestNewest)):
				earliestNewest = info.ModTime()
			}
		}
	}
	return latestOlder.After(earliestNewest)
}

// checkKey asks every node that can be reached.
func (w *world) checkKey(k *key) {
	for _, n := range w.nodes {
		began := time.Now()
		if !w.responsive(n) {
			continue
		}
		r := w.request(n, k.secret, "/v1/models", nil)
		w.locked(func() {
			switch {
			case k.doubtful || r.err != nil || !n.steady(began):
			case !k.deleted.IsZero() && r.status != http.StatusUnauthorized:
				w.violateLocked(DeletedKey, w.aftermath(), "%s answers %s with %d", n.plan.Name, k.name, r.status)
			case k.deleted.IsZero() && !r.ok():
				w.violateLocked(CreatedKey, w.aftermath(), "%s answers %s with %v", n.plan.Name, k.name, r)
			default:
				w.result.Counts[keysChecked]++
			}
		})
	}
}

const keysChecked = "keys-checked"
