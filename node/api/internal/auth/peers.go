package auth

import (
	"slices"
	"strings"

	"tandem/internal/apikey"
)

// peerKeys are the keys in the settings of other nodes.
type peerKeys struct {
	known    []Caller // can be revoked from here
	accepted []Caller // those of them that this node inherits
}

// Shared describes the keys of this node's settings to its peers, each as "RECORD TENANT".
func (s *Keyring) Shared() (records []string) {
	for _, k := range slices.Concat(*s.keys.Load(), s.trustedRing()) {
		records = append(records, k.record()+" "+k.tenant)
	}
	return records
}

func parseShared(shared string) (Caller, bool) {
	end := strings.LastIndexByte(shared, ' ')
	c, ok := parseAnyRecord(shared[:max(end, 0)])
	c.tenant, c.Record, c.source = shared[end+1:], shared, keyOfPeer
	return c, ok && apikey.ValidName(c.tenant)
}

// SetPeers replaces what other nodes have shared. With inherit, their keys are accepted, except for
// trusted networks and the generated admin key, which each node derives itself. Keys that stay keep
// what is left of their rate limits. Calls must not overlap.
func (s *Keyring) SetPeers(records []string, inherit bool) {
	before, next := s.ofPeers(), &peerKeys{}
	for _, record := range slices.Compact(slices.Sorted(slices.Values(records))) {
		c, ok := parseShared(record)
		if !ok {
			continue
		}
		if i := slices.IndexFunc(before, func(old Caller) bool { return old.Record == record }); i >= 0 {
			c.allowance = before[i].allowance
		}
		c = s.withClientKey(c)
		next.known = append(next.known, c)
		ofOneNode := c.Name == TrustedName || c.Name == GeneratedName && c.Has(ScopeAdmin)
		if inherit && !ofOneNode && len(next.accepted) < MaxKeys {
			next.accepted = append(next.accepted, c)
		}
	}
	s.peers.Store(next)
}

func (s *Keyring) ofPeers() []Caller {
	if p := s.peers.Load(); p != nil {
		return p.known
	}
	return nil
}

func (s *Keyring) inherited() []Caller {
	if p := s.peers.Load(); p != nil {
		return p.accepted
	}
	return nil
}
