package fleet

import (
	"cmp"
	"maps"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/models/builtin"
)

// DefaultModel is the default model of other nodes, if they have several the largest that takes
// no more memory than room, in bytes; heard is false until one of them has told what it has.
// That of a sleeping node is the last choice, because copying it would wake the node.
func (fl *Fleet) DefaultModel(room int64) (m contract.Model, heard bool) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	pending := false // a node that has not reported yet may have the only default model
	var ofSleeper contract.Model
	for id, v := range fl.mu.views {
		if id == member.ID(fl.env.ID) {
			continue
		}
		pending = pending || len(v.cards) == 0 && v.member.Serves()
		best := &m
		if presence.Of(v.member.State).CanBeWoken {
			best = &ofSleeper
		}
		for _, c := range v.cards {
			heard = true
			better := c.Default && c.Name != builtin.Name && c.Size > best.Size && c.Memory <= room
			if !better {
				continue
			}
			// A sleeper's cards still name a model that was deleted while it slept.
			if _, listed := fl.Catalog.Find(c.Name); listed {
				*best = c
			}
		}
	}
	if m.Name != "" {
		return m, true
	}
	return ofSleeper, heard && !pending
}

// Holders are the other nodes that serve and have a model.
func (fl *Fleet) Holders(m reports.Target) []member.ID {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	var ids []member.ID
	for id, v := range fl.mu.views {
		has := slices.ContainsFunc(v.load.Models, func(l reports.ModelLoad) bool { return l.Same(m, false) })
		if has && id != member.ID(fl.env.ID) && v.member.Serves() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// MaxContext is the longest context that another node that serves has for a model.
func (fl *Fleet) MaxContext(m reports.Target) int {
	return fl.longest(m, (*reports.ModelLoad).MaxContext)
}

// FastContext is MaxContext for contexts that run at full speed.
func (fl *Fleet) FastContext(m reports.Target) int {
	return fl.longest(m, func(l *reports.ModelLoad) int { return cmp.Or(l.FastContext, l.MaxContext()) })
}

func (fl *Fleet) longest(m reports.Target, context func(*reports.ModelLoad) int) int {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	most := 0
	for id, v := range fl.mu.views {
		for i := range v.load.Models {
			if l := &v.load.Models[i]; id != member.ID(fl.env.ID) && v.member.Available() && l.Same(m, false) {
				most = max(most, context(l))
			}
		}
	}
	return most
}

// model is what a node says of the model of a request; nil: it has none. One file may have
// several entries, if its names have separate engines: the one that the request names counts.
func (v *view) model(m reports.Target, own bool) (found *reports.ModelLoad) {
	for i := range v.load.Models {
		if l := &v.load.Models[i]; l.Same(m, own) && (found == nil || l.Name == m.Name) {
			found = l
		}
	}
	return found
}

// AwayStatus is an absent copy of a model that no present node has.
type AwayStatus struct {
	Model string `json:"model"`
	Node  string `json:"node"`           // its name
	Disk  bool   `json:"disk,omitempty"` // the node is there, but its disk is not
}

// ConflictStatus is a name that stands for different files.
type ConflictStatus struct {
	Model   string `json:"model"`
	Message string `json:"message"`
}

// ModelProblems lists the models that no present node has, and the names with several files.
func (fl *Fleet) ModelProblems() (away []AwayStatus, conflicts []ConflictStatus) {
	for _, a := range fl.Catalog.Unavailable() {
		away = append(away, AwayStatus{a.Name, a.Holder.Name, a.Disk})
	}
	return away, fl.conflicts()
}

func (fl *Fleet) conflicts() (all []ConflictStatus) {
	messages := fl.Catalog.Conflicts()
	for _, name := range slices.Sorted(maps.Keys(messages)) {
		all = append(all, ConflictStatus{name, messages[name]})
	}
	return all
}
