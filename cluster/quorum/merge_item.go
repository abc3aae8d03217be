package quorum

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
)

// mergeItem is one setting, assignment, pin or revocation that was committed in a
// cluster that this node has left.
type mergeItem struct {
	From    realm     `json:"from"`
	Change  Change    `json:"change"`
	Dropped time.Time `json:"dropped,omitzero"` // zero while the item is pending
}

// mergeItems lists a state, revocations first. The role plan is left out: the planner
// computes a new one for the new set of nodes. So are marked revocations: each node
// stores those itself, and knows which of them were taken back.
func mergeItems(from realm, s State) []mergeItem {
	var items []mergeItem
	add := func(c Change) { items = append(items, mergeItem{From: from, Change: c}) }
	for _, key := range s.UnmarkedRevocations() {
		add(Change{Revoke: key})
	}
	for _, name := range slices.Sorted(maps.Keys(s.ownerSettings())) {
		add(Change{Set: map[string]string{name: s.Settings[name]}})
	}
	for _, model := range slices.Sorted(maps.Keys(s.Assignments)) {
		a := s.Assignments[model]
		add(Change{Assign: &a})
	}
	for _, pin := range s.Pins {
		if _, isAlias := parseAlias(pin); !isAlias && !strings.HasPrefix(pin, markTag) {
			add(Change{Pin: pin})
		}
	}
	for _, a := range s.Aliases() {
		add(Change{Pin: a.entry()})
	}
	return items
}

// id is the item's command id. It is equal on all nodes of the former cluster, so one
// that joins late does not bring back what was carried over and has been undone since
// (within the last recentMax commands).
func (it mergeItem) id() string {
	data, _ := json.Marshal([]any{it.From, it.Change}) // plain data
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:16])
}

// compare reports whether a state already contains the item, and whether it has a
// different value under the same name.
func (it mergeItem) compare(s State) (present, conflict bool) {
	c := it.Change
	for name, value := range c.Set {
		have, set := s.Settings[name]
		return have == value, set && have != value
	}
	if a := c.Assign; a != nil {
		have, set := s.Assignments[a.Model]
		if !set || have.Digest != a.Digest {
			return false, set
		}
		return have.All || !a.All && !slices.ContainsFunc(a.Nodes, func(id member.ID) bool { return !have.To(id) }), false
	}
	if a, ok := parseAlias(c.Pin); ok {
		have, set := s.Alias(a.Name)
		same := have.Wait == a.Wait && slices.Equal(have.Models, a.Models)
		return same, set && !same
	}
	if record, ok := strings.CutPrefix(c.Pin, apiKeyTag); ok && slices.Contains(s.UnmarkedRevocations(), APIKeyFingerprint(record)) {
		return true, false // the key was deleted, so nothing is lost
	}
	return slices.Contains(s.Pins, c.Pin) || slices.Contains(s.Revocations, c.Revoke), false
}

// describe names the item and, for a setting, the value that applies instead.
func (it mergeItem) describe(s State) string {
	for name := range it.Change.Set {
		return fmt.Sprintf("%s (now %s)", it, s.Value(name))
	}
	return it.String()
}

// String names the item.
func (it mergeItem) String() string {
	c := it.Change
	for name, value := range c.Set {
		return "setting " + name + "=" + value
	}
	switch {
	case c.Assign != nil:
		return fmt.Sprintf("assignment of model %s with digest %.12s", c.Assign.Model, c.Assign.Digest)
	case c.Pin != "":
		if p, ok := parseModelPin(c.Pin); ok {
			return "pin of model " + p.Model
		}
		if a, ok := parseAlias(c.Pin); ok {
			return fmt.Sprintf("alias %s for %s", a.Name, strings.Join(a.Models, ", "))
		}
		if record, ok := strings.CutPrefix(c.Pin, apiKeyTag); ok {
			name, _, _ := strings.Cut(record, ":")
			return "API key " + name
		}
		return "pin " + c.Pin
	}
	return "revocation of key " + c.Revoke
}
