package secrets

import (
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"

	"tandem/cluster/member"
	"tandem/node/api"
)

// A node stores the last policy of each peer until that peer is removed. It takes keys only from their
// owner. Other nodes can tell it that an absent owner has withdrawn one, but can never add one.

// peerPolicy is what a peer last said of itself.
type peerPolicy struct {
	policy
	Name string `json:"name"`
	// Withdrawn are the digests of the keys that it had before, oldest first.
	Withdrawn []string `json:"withdrawn,omitempty"`
}

// keyDigest identifies an entry of policy.Keys. The same key with other options has another digest.
func keyDigest(shared string) string {
	sum := sha256.Sum256([]byte(shared))
	return hex.EncodeToString(sum[:8])
}

func keyDigests(keys []string) (digests []string) {
	for _, shared := range keys {
		digests = append(digests, keyDigest(shared))
	}
	return digests
}

// replacedBy is the peer after it has sent a policy.
func (p peerPolicy) replacedBy(next policy, name string) peerPolicy {
	kept := keyDigests(next.Keys)
	withdrawn := slices.DeleteFunc(slices.Concat(p.Withdrawn, keyDigests(p.Keys)), func(digest string) bool { return slices.Contains(kept, digest) })
	return peerPolicy{policy: next, Name: name, Withdrawn: lastWithdrawn(withdrawn)}
}

// without is the peer after another node has reported keys as withdrawn.
func (p peerPolicy) without(digests []string) peerPolicy {
	withdrawn := slices.Clone(p.Withdrawn)
	p.Keys = slices.DeleteFunc(slices.Clone(p.Keys), func(shared string) bool {
		digest := keyDigest(shared)
		if !slices.Contains(digests, digest) {
			return false
		}
		withdrawn = append(withdrawn, digest)
		return true
	})
	p.Withdrawn = lastWithdrawn(withdrawn)
	return p
}

func lastWithdrawn(digests []string) []string { return digests[max(0, len(digests)-api.MaxKeys):] }

// withdrawn lists for each peer the keys that this node knows it to have withdrawn.
func (a *Access) withdrawn() map[member.ID][]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	all, count := map[member.ID][]string{}, 0
	for _, id := range slices.Sorted(maps.Keys(a.mu.peers)) {
		digests := a.mu.peers[id].Withdrawn
		if count += len(digests); len(digests) > 0 && count <= withdrawnMax {
			all[id] = digests
		}
	}
	return all
}

// applyWithdrawnLocked drops the keys that a peer reports as withdrawn. A running owner speaks for itself.
func (a *Access) applyWithdrawnLocked(withdrawn map[member.ID][]string, running []member.Member) {
	for owner, digests := range withdrawn {
		if p, known := a.mu.peers[owner]; known && !hasMember(running, owner) {
			a.mu.peers[owner] = p.without(digests)
		}
	}
}

func hasMember(members []member.Member, id member.ID) bool {
	return slices.ContainsFunc(members, func(m member.Member) bool { return m.ID == id })
}

// forgetFormerPeers drops the policies of nodes that were removed or reinstalled. An absent node keeps
// its policy however long it is away.
func (a *Access) forgetFormerPeers() {
	s := a.keyring
	members, running, departures := s.mesh.Members(), a.runningPeers(), s.Catalog.Departures()
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.mu.tried, func(id member.ID, _ bool) bool { return !hasMember(members, id) })
	maps.DeleteFunc(a.mu.heard, func(id member.ID, _ bool) bool { return !hasMember(members, id) })
	before := len(a.mu.peers)
	for _, d := range departures {
		if !hasMember(running, d.Node) {
			delete(a.mu.peers, d.Node)
		}
	}
	if len(a.mu.peers) != before {
		a.applyPeersLocked()
	}
}

// makeRoomLocked drops the policies of nodes that are no members now, once the limit is reached.
func (a *Access) makeRoomLocked() {
	for id := range a.mu.peers {
		if len(a.mu.peers) > storedPeersMax && !a.mu.heard[id] {
			delete(a.mu.peers, id)
		}
	}
}
