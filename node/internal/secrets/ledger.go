package secrets

import (
	"cmp"
	"crypto/rand"
	"regexp"
	"slices"
	"strings"

	"tandem/cluster/quorum"
)

// ledger is every revocation, withdrawal and deletion that a node has heard of. Two ledgers merge by
// union, so neither the order of events, nor a clock, nor a restored backup can undo an entry.
//
// Each revocation has a random id, and `unrevoke` lifts the ids that its node knows. A node that
// returns with one of those therefore changes nothing, while any other revocation of the key holds.
//
// The lists are sorted, and never modified in place.
type ledger struct {
	Revoked []quorum.Revocation `json:"revoked,omitempty"` // those that are not lifted
	Lifted  []string            `json:"lifted,omitempty"`  // ids
	// Deleted are fingerprints. A created key with one of them is refused for good, and its name is free.
	Deleted []string `json:"deleted,omitempty"`
}

var (
	fingerprintForm  = regexp.MustCompile(`^[0-9a-f]{16}$`)
	revocationIDForm = regexp.MustCompile(`^[A-Z2-7]{16}$`)
)

func newRevocation(key string) quorum.Revocation {
	return quorum.Revocation{Key: key, ID: rand.Text()[:16]}
}

func compareRevocations(a, b quorum.Revocation) int {
	return cmp.Or(strings.Compare(a.Key, b.Key), strings.Compare(a.ID, b.ID))
}

// merge returns the union with a ledger that may be unsorted. It skips malformed entries.
func (l ledger) merge(other ledger) ledger {
	wellFormed := func(r quorum.Revocation) bool { return r.Key != "" && revocationIDForm.MatchString(r.ID) }
	l.Deleted = union(l.Deleted, other.Deleted, strings.Compare, fingerprintForm.MatchString)
	l.Lifted = union(l.Lifted, other.Lifted, strings.Compare, revocationIDForm.MatchString)
	l.Revoked = slices.DeleteFunc(slices.Clone(union(l.Revoked, other.Revoked, compareRevocations, wellFormed)), l.lifts)
	return l
}

func union[T comparable](sorted, more []T, compare func(a, b T) int, valid func(T) bool) []T {
	var added []T
	for _, entry := range more {
		if _, found := slices.BinarySearchFunc(sorted, entry, compare); !found && valid(entry) {
			added = append(added, entry)
		}
	}
	if added == nil {
		return sorted
	}
	added = append(added, sorted...)
	slices.SortFunc(added, compare)
	return slices.Compact(added)
}

// revoke adds a revocation, which replaces the known ones of its key.
func (l ledger) revoke(r quorum.Revocation) ledger {
	return l.lift(l.of(r.Key)).merge(ledger{Revoked: []quorum.Revocation{r}})
}

func (l ledger) lift(revocations []quorum.Revocation) ledger {
	var lifted ledger
	for _, r := range revocations {
		lifted.Lifted = append(lifted.Lifted, r.ID)
	}
	return l.merge(lifted)
}

// of lists the revocations in force of a name or fingerprint.
func (l ledger) of(key string) []quorum.Revocation {
	first, _ := slices.BinarySearchFunc(l.Revoked, quorum.Revocation{Key: key}, compareRevocations)
	end := first
	for end < len(l.Revoked) && l.Revoked[end].Key == key {
		end++
	}
	return l.Revoked[first:end:end]
}

func (l ledger) revokes(key string) bool { return len(l.of(key)) > 0 }

func (l ledger) lifts(r quorum.Revocation) bool {
	_, found := slices.BinarySearch(l.Lifted, r.ID)
	return found
}

func (l ledger) deletes(fingerprint string) bool {
	_, found := slices.BinarySearch(l.Deleted, fingerprint)
	return found
}

func (l ledger) size() int { return len(l.Revoked) + len(l.Lifted) + len(l.Deleted) }

func (l ledger) equal(other ledger) bool {
	return slices.Equal(l.Revoked, other.Revoked) && slices.Equal(l.Lifted, other.Lifted) && slices.Equal(l.Deleted, other.Deleted)
}

// deletionsOf is the ledger in which the keys of some records are deleted.
func deletionsOf(records []string) (l ledger) {
	for _, record := range records {
		l.Deleted = append(l.Deleted, quorum.APIKeyFingerprint(record))
	}
	return l
}
