package auth

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"

	"tandem/internal/apikey"
)

// generatedPrefix begins every key that a node generates.
const generatedPrefix = "sk-tandem-"

// NewKey generates a key with the options of ParseKey. Without a scope among them it gets infer.
func NewKey(name, options string) (Key, error) {
	k := Key{Name: name, Secret: generatedPrefix + rand.Text()}
	if options != "" {
		if err := apikey.ParseTerms(&k, options); err != nil {
			return Key{}, err
		}
	}
	if k.Scopes == 0 {
		k.Scopes = ScopeInfer
	}
	return k, nil
}

func (c *Caller) record() string {
	k := Key{Name: c.Name, Scopes: c.scopes, Limits: c.limits, Priority: c.priority, NoDiskCache: c.NoDiskCache}
	return apikey.Record(k, c.Fingerprint, c.hash)
}

// parseRecord refuses an option that it does not know: that may be a later version's restriction.
func parseRecord(record string) (Caller, bool) {
	c, ok := parseAnyRecord(record)
	c.source = KeyCreated
	return c, ok && c.Name != ""
}

// parseAnyRecord also reads the record of a key without a name, whose tenant it cannot know.
func parseAnyRecord(record string) (Caller, bool) {
	fields := strings.Split(record, " ")
	if len(fields) != 3 {
		return Caller{}, false
	}
	name, options, _ := strings.Cut(fields[0], ":")
	k := Key{Name: name}
	hash, err := hex.DecodeString(fields[2])
	identified := (name == "" || apikey.ValidName(name)) && apikey.ValidName(fields[1])
	if err != nil || len(hash) != sha256.Size || !identified || apikey.ParseTerms(&k, options) != nil || k.Scopes == 0 {
		return Caller{}, false
	}
	c := newCaller(k)
	c.hash, c.Fingerprint, c.Label, c.Record = [sha256.Size]byte(hash), fields[1], cmp.Or(name, fields[1]), record
	return c, true
}

// SetStored replaces the keys that the cluster stores. Those that stay keep what is left of their
// rate limits. Calls must not overlap.
func (s *Keyring) SetStored(records []string) {
	before := s.Stored()
	var ring []Caller
	for _, record := range records {
		if i := slices.IndexFunc(before, func(c Caller) bool { return c.Record == record }); i >= 0 {
			ring = append(ring, before[i])
		} else if c, ok := parseRecord(record); ok {
			ring = append(ring, s.withClientKey(c))
		}
	}
	s.stored.Store(&ring)
}

// Stored lists the keys that the cluster stores. The caller must not change them.
func (s *Keyring) Stored() []Caller {
	if ring := s.stored.Load(); ring != nil {
		return *ring
	}
	return nil
}
