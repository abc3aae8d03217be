package quorum

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Alias is a name for an ordered list of models. Like a ModelPin, it is stored as an entry of
// State.Pins, which every released version preserves.
type Alias struct {
	Name   string // lower case
	Models []string
	Wait   time.Duration // the longest expected wait for a model, in whole milliseconds; 0: any

	serial uint64 // of two entries for one name, the higher counts
}

// aliasTag begins an entry: "alias/1 SERIAL WAIT_MS NAME MODEL MODEL".
const aliasTag = "alias/1 "

func (a Alias) entry() string {
	return fmt.Sprintf("%s%d %d %s %s", aliasTag, a.serial, a.Wait.Milliseconds(), a.Name, strings.Join(a.Models, " "))
}

func parseAlias(entry string) (a Alias, ok bool) {
	rest, tagged := strings.CutPrefix(entry, aliasTag)
	if !tagged {
		return a, false
	}
	fields := strings.Fields(rest)
	if len(fields) < 4 {
		return a, false
	}
	a.serial, _ = strconv.ParseUint(fields[0], 10, 63) // the comparison below refuses what is no number
	ms, _ := strconv.ParseUint(fields[1], 10, 32)
	a.Wait, a.Name, a.Models = time.Duration(ms)*time.Millisecond, fields[2], fields[3:]
	return a, a.entry() == entry
}

// aliasEntries are all aliases, by name and then newest first. Concurrent changes, and merges by
// released versions, can leave several for one name.
func (s State) aliasEntries() (aliases []Alias) {
	for _, entry := range s.Pins {
		if a, ok := parseAlias(entry); ok {
			aliases = append(aliases, a)
		}
	}
	slices.SortStableFunc(aliases, func(a, b Alias) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(b.serial, a.serial))
	})
	return aliases
}

// Aliases lists the aliases by name.
func (s State) Aliases() []Alias {
	return slices.CompactFunc(s.aliasEntries(), func(a, b Alias) bool { return a.Name == b.Name })
}

// Alias finds an alias by its exact name.
func (s State) Alias(name string) (Alias, bool) {
	for _, a := range s.aliasEntries() {
		if a.Name == name {
			return a, true
		}
	}
	return Alias{}, false
}

// DeleteAlias returns the changes that remove an alias, to be made in order. The entry that counts
// goes last, so that an older one never applies in between.
func (s State) DeleteAlias(name string) (changes []Change) {
	for _, a := range slices.Backward(s.aliasEntries()) {
		if a.Name == name {
			changes = append(changes, Change{Unpin: a.entry()})
		}
	}
	return changes
}

// SetAlias returns the changes that store an alias, to be made in order. The last one replaces
// the former list atomically.
func (s State) SetAlias(a Alias) ([]Change, error) {
	changes := s.DeleteAlias(a.Name)
	if len(changes) == 0 {
		changes = []Change{{}}
	}
	last := &changes[len(changes)-1]
	former, _ := parseAlias(last.Unpin)
	a.serial = former.serial + 1
	last.Pin = a.entry()
	if over := len(last.Pin) - nameBytesMax; over > 0 {
		return nil, &InvalidError{Field: "models", Value: strings.Join(a.Models, " "), Allowed: fmt.Sprintf("%d bytes shorter; list fewer models, or use a shorter alias", over)}
	}
	if stored, ok := parseAlias(last.Pin); !ok || !slices.Equal(stored.Models, a.Models) {
		return nil, &InvalidError{Field: "alias", Value: last.Pin, Allowed: "a name and at least one model, without spaces"}
	}
	return changes, nil
}
