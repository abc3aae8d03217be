package simulation

import (
	"fmt"
	"maps"
	"net/http"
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
	TrueStory         Invariant = "a request's story agrees with its response"
	NoOlderFile       Invariant = "a name never returns to an older file"
	DeletedStays      Invariant = "what was deleted stays deleted"
	ModelStays        Invariant = "a model that nobody deleted still exists"
	RestartKeeps      Invariant = "a node that restarts alone keeps its keys, aliases and pins"
	DoneIsStored      Invariant = "an acknowledged change outlasts a restart on a full disk"
	SafeAdvice        Invariant = "a node with an old secret warns of its keys, and advises only the safe way"
	DeletedKey        Invariant = "a deleted key is refused"
	CreatedKey        Invariant = "a created key is accepted"
	AliasNamesModel   Invariant = "a response for an alias names one of its models"
	NoVainFallback    Invariant = "an alias falls back only for a true reason"
	LoadsStop         Invariant = "loads stop when the models fit together"
	SleepersSleep     Invariant = "sleepers sleep again"
	NoVainWake        Invariant = "nothing wakes a node in vain"
	QuorumReturns     Invariant = "quorum returns"
	MembersRight      Invariant = "the members are exactly the machines"
	NothingIsLeftOver Invariant = "no reservation is left"
)

// Violation is a broken invariant.
type Violation struct {
	Invariant Invariant
	Detail    string
}

func (v Violation) String() string { return fmt.Sprintf("%q is broken: %s", v.Invariant, v.Detail) }

func (w *world) violate(broken Invariant, format string, args ...any) {
	w.locked(func() { w.violateLocked(broken, format, args...) })
}

func (w *world) violateLocked(broken Invariant, format string, args ...any) {
	v := Violation{broken, fmt.Sprintf(format, args...)}
	w.house.Notef("VIOLATION %v", v)
	w.result.Violations = append(w.result.Violations, v)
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
		w.violateLocked(TrueReason, "a request to %s for %s ended with %v", entry.plan.Name, m.Name, failure)
	case r.status == http.StatusNotFound && m.knownTo(entry) && entry.steady(began):
		w.violateLocked(TrueReason, "%s exists, but %s said %v", m.Name, entry.plan.Name, failure)
	case entry.steady(began) && m.settled(began) && w.servable(m, began):
		w.violateLocked(TrueReason, "healthy nodes can serve %s, but %s said %v", m.Name, entry.plan.Name, failure)
	}
}

// knownTo reports whether a model is still as it was set up, and a node has been there since.
func (m *model) knownTo(n *host) bool {
	return !m.Imported && !m.busy && !m.doubtful && !m.changed.After(m.setUp) && n.installed.Before(m.setUp)
}

func (w *world) judgeOutput(entry *host, m *model, began time.Time, r response, version int, output string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case version == 0:
		w.violateLocked(RightText, "no version of %s says %q", m.Name, output)
	case !entry.steady(began) || !m.settled(began) || !w.mustKnow(entry, m.news, began):
	case m.deleted:
		w.violateLocked(DeletedStays, "%s serves %s", entry.plan.Name, m.Name)
	case version < m.newest && r.header.Get("X-Tandem-Warning") != "" && !m.hasSteadyHolder(began):
	case version < m.newest:
		w.violateLocked(NoOlderFile, "%s serves version %d of %s instead of %d", entry.plan.Name, version, m.Name, m.newest)
	}
}

// hasSteadyHolder reports whether the newest file of a model has been within reach since a time.
// Otherwise an older one may be served, with a warning. The caller holds the lock.
func (m *model) hasSteadyHolder(since time.Time) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(m.holders)), func(n *host) bool { return n.steady(since) })
}
