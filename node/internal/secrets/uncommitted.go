package secrets

import (
	"context"
	"errors"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// Refusing a key is always safe, so it needs no quorum. Until Raft has a revocation, every node that
// knows of it enforces it, tells its peers and proposes it.

// RevokeService takes the revocations that a peer could not commit.
const RevokeService = "revoke"

const (
	proposeEach    = 2 * time.Second // between two attempts
	proposeTime    = 3 * time.Second // for one, and for a peer to take the list
	uncommittedMax = 4096            // entries, as in the Raft state
)

type uncommitted struct {
	Keys    []string `json:"keys"`
	Deleted []string `json:"deleted,omitempty"`
}

// enforce commits a change that refuses a key, or else applies it without Raft.
func (r *Revocations) enforce(ctx context.Context, change quorum.Change, instead uncommitted) error {
	commit, cancel := context.WithTimeout(ctx, proposeTime)
	defer cancel()
	err := r.keyring.mesh.Quorum.Change(commit, change)
	if _, invalid := errors.AsType[*quorum.InvalidError](err); err == nil || invalid {
		return rpc.RaftRefusal(err)
	}
	if err := r.adopt(instead); err != nil {
		return err
	}
	r.spread(ctx, instead, map[member.ID]time.Time{})
	return nil
}

func (r *Revocations) adopt(u uncommitted) error {
	defer r.keyring.Store.Sync()
	r.mu.Lock()
	defer r.mu.Unlock()
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b)))) }
	now := r.mu.revokedKeys
	now.Former, now.Deleted = union(now.Former, u.Keys), union(now.Deleted, u.Deleted)
	if len(now.Former)+len(now.Deleted) > uncommittedMax {
		return contract.Busy(http.StatusServiceUnavailable, time.Minute, "%d revocations already wait for quorum; restore it, or run `tandem cluster recover`", uncommittedMax)
	}
	r.useLocked(now)
	return nil
}

// Serve is the peer's side of RevokeService.
func (r *Revocations) Serve(_ context.Context, s *xfer.Stream) error {
	var u uncommitted
	if err := errors.Join(s.SetDeadline(time.Now().Add(proposeTime)), rpc.ReadJSON(s, revokedFileMax, &u)); err != nil {
		return err
	}
	if err := r.adopt(u); err != nil {
		return err
	}
	return rpc.WriteJSON(s, true)
}

// spread tells the peers that respond, except the runs in told, to which it adds.
func (r *Revocations) spread(ctx context.Context, u uncommitted, told map[member.ID]time.Time) {
	ctx, cancel := context.WithTimeout(ctx, proposeTime)
	defer cancel()
	ms := r.keyring.mesh
	peers := slices.DeleteFunc(ms.Gossip.Members(), func(m member.Member) bool {
		return string(m.ID) == r.keyring.env.ID || !presence.Of(m.State).Responds || told[m.ID].Equal(m.Started)
	})
	errs := make([]error, len(peers))
	var calls sync.WaitGroup
	for i, m := range peers {
		calls.Go(func() { errs[i] = rpc.Call(ctx, ms.Link, m.ID, RevokeService, u, new(bool), rpc.ResponseMax) })
	}
	calls.Wait()
	for i, m := range peers {
		if errs[i] == nil {
			told[m.ID] = m.Started
		}
	}
}

// propose runs until nothing is uncommitted.
func (r *Revocations) propose() {
	ctx := r.keyring.env.Stopping
	tick := time.NewTicker(proposeEach)
	defer tick.Stop()
	var last uncommitted
	told := map[member.ID]time.Time{}
	for {
		r.mu.Lock()
		u := uncommitted{r.mu.Former, r.mu.Deleted}
		remains := len(u.Keys)+len(u.Deleted) > 0
		r.mu.proposing = remains
		r.mu.Unlock()
		if !remains {
			return
		}
		if !reflect.DeepEqual(u, last) {
			last = u
			clear(told)
		}
		r.spread(ctx, u, told)
		r.commit(ctx, u)
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// commit stops at the first failure, and is repeated.
func (r *Revocations) commit(ctx context.Context, u uncommitted) {
	q := r.keyring.mesh.Quorum
	var changes []quorum.Change
	for _, key := range u.Keys {
		changes = append(changes, quorum.Change{Revoke: key})
	}
	for _, record := range u.Deleted {
		changes = append(changes, quorum.DeleteAPIKey(record, ""))
	}
	for _, change := range changes {
		if !q.Status().HasQuorum || q.Change(ctx, change) != nil {
			return
		}
	}
}

// withoutDeleted removes the records of deleted keys from a list.
func (r *Revocations) withoutDeleted(records []string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(records, func(record string) bool { return slices.Contains(r.mu.Deleted, record) })
}

// AbsentNodes names the nodes that do not respond now.
func (s *Keyring) AbsentNodes() []string {
	names := []string{}
	for _, node := range s.Catalog.Absent() {
		names = append(names, node.Name)
	}
	return names
}
