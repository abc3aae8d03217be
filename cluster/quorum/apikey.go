package quorum

import (
	"slices"
	"strings"
)

// apiKeyTag begins an entry of State.Pins that holds the record of an API key. Keys are stored
// there for the same reason as a ModelPin: every released version preserves such entries.
const apiKeyTag = "key/1 "

// markTag begins an entry that gives a revocation its id. Older releases take it for the record of a
// key that they cannot read, and so preserve and ignore it.
const markTag = apiKeyTag + "revocation "

// APIKeys lists the records of the API keys that were created for the cluster. A record is
// "NAME:OPTIONS FINGERPRINT HASH".
func (s State) APIKeys() (records []string) {
	for _, entry := range s.Pins {
		if record, ok := strings.CutPrefix(entry, apiKeyTag); ok && !strings.HasPrefix(entry, markTag) {
			records = append(records, record)
		}
	}
	return records
}

// APIKeyFingerprint returns the fingerprint in a record.
func APIKeyFingerprint(record string) string {
	_, rest, _ := strings.Cut(record, " ")
	fingerprint, _, _ := strings.Cut(rest, " ")
	return fingerprint
}

// AddAPIKey is the change that stores the record of an API key.
func AddAPIKey(record string) Change { return Change{Pin: apiKeyTag + record} }

// DeleteAPIKey is the change that removes a record. It also revokes the key's fingerprint, so that
// a merge with a cluster that still has the record does not make the key valid again.
func DeleteAPIKey(record, fingerprint string) Change {
	return Change{Unpin: apiKeyTag + record, Revoke: fingerprint}
}

// Revocation is one act of revoking a name or a fingerprint.
type Revocation struct {
	Key string `json:"key"`
	ID  string `json:"id"` // random, without spaces
}

func (r Revocation) mark() string { return markTag + r.ID + " " + r.Key }

// Commit is the change that revokes the key, and marks that with the id.
func (r Revocation) Commit() Change { return Change{Revoke: r.Key, Pin: r.mark()} }

// Mark is the change that gives the id to a revocation that the state already has.
func (r Revocation) Mark() Change { return Change{Pin: r.mark()} }

// Unmark is the change that removes the mark.
func (r Revocation) Unmark() Change { return Change{Unpin: r.mark()} }

// Revokes reports whether a name or a fingerprint is among the Revocations.
func (s State) Revokes(key string) bool {
	_, found := slices.BinarySearch(s.Revocations, key)
	return found
}

// MarkedRevocations lists the marks. Change.Unrevoke leaves those of its key in place.
func (s State) MarkedRevocations() (marked []Revocation) {
	for _, entry := range s.Pins {
		if rest, ok := strings.CutPrefix(entry, markTag); ok {
			id, key, _ := strings.Cut(rest, " ")
			marked = append(marked, Revocation{Key: key, ID: id})
		}
	}
	return marked
}

// UnmarkedRevocations lists the Revocations without a mark: those of DeleteAPIKey and of older releases.
func (s State) UnmarkedRevocations() []string {
	marked := map[string]bool{}
	for _, r := range s.MarkedRevocations() {
		marked[r.Key] = true
	}
	return slices.DeleteFunc(slices.Clone(s.Revocations), func(key string) bool { return marked[key] })
}
