package secrets

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"tandem/cluster/quorum"
	"tandem/node/internal/datadir"
	"tandem/node/internal/mesh"
	"tandem/node/internal/rpc"
)

// Revocations are the API keys that the nodes have agreed to refuse. They are kept in
// the data folder, so that a node that starts while there is no quorum refuses them,
// too.
type Revocations struct {
	keyring *Keyring
	file    string

	mu struct {
		sync.Mutex
		revokedKeys
		proposing bool
	}
}

// revokedKeys is the file.
type revokedKeys struct {
	mesh.Revision
	Keys []string `json:"keys"` // names and fingerprints
	// Former are in force here, but not committed: they were made without quorum, or in a cluster
	// that this node gave up for the present one.
	Former []string `json:"former,omitempty"`
	// Deleted are the records of keys whose deletion is not committed.
	Deleted []string `json:"deleted,omitempty"`
}

func (k revokedKeys) all() []string { return slices.Concat(k.Keys, k.Former) }

// revokedFileMax is the longest file of revoked keys: as many as may be agreed on,
// each of the longest name.
const revokedFileMax = 2 << 20

// openRevocations reads what is kept. A file that cannot be read stops the node: going
// on would accept keys that were revoked.
func openRevocations(s *Keyring) (*Revocations, error) {
	r := &Revocations{keyring: s, file: filepath.Join(s.env.Config.DataDir, "revoked-keys.json")}
	data, err := datadir.ReadFile(r.file, revokedFileMax)
	if errors.Is(err, os.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &r.mu.revokedKeys)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w; delete the file to start, but revoked keys are then accepted until this node syncs with the cluster", r.file, err)
	}
	return r, nil
}

// Apply takes over what the nodes have agreed on.
func (r *Revocations) Apply(s quorum.State) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now, before := r.mu.revokedKeys, r.mu.revokedKeys
	now.Revision, now.Keys = mesh.RevisionOf(s), s.Revocations
	if before.Cluster != "" && now.Diverged(before.Revision) {
		now.Former = before.all()
	}
	if now.Cluster == "" || !now.AtLeast(before.Revision) {
		now = before
	} else {
		now.Deleted = slices.DeleteFunc(slices.Clone(now.Deleted), func(record string) bool { return !slices.Contains(s.APIKeys(), record) })
	}
	r.useLocked(now)
}

// useLocked enforces and stores a list, and sees to what it has that is not committed.
func (r *Revocations) useLocked(now revokedKeys) {
	before := r.mu.revokedKeys
	now.Former = slices.DeleteFunc(slices.Clone(now.Former), func(key string) bool { return slices.Contains(now.Keys, key) })
	r.mu.revokedKeys = now
	if len(now.Former)+len(now.Deleted) > 0 && !r.mu.proposing {
		r.mu.proposing = true
		r.keyring.env.Go(r.propose)
	}
	if slices.Equal(now.Keys, before.Keys) && slices.Equal(now.Former, before.Former) && slices.Equal(now.Deleted, before.Deleted) {
		return
	}
	r.keyring.api.SetRevoked(now.all())
	data, err := json.Marshal(now)
	if err == nil {
		err = datadir.WriteFile(r.file, data)
	}
	if err != nil {
		r.keyring.env.Log.Error("the list of revoked API keys is in force but could not be saved: after a restart without quorum they would be accepted", "file", r.file, "error", err)
	}
}

// Revoke implements api.KeyAdmin. Only taking a revocation back needs quorum.
func (s *Keyring) Revoke(ctx context.Context, key string, on bool) error {
	if err := s.mesh.Require(); err != nil {
		return err
	}
	if on {
		return s.Revocations.enforce(ctx, quorum.Change{Revoke: key}, uncommitted{Keys: []string{key}})
	}
	ctx, cancel := s.mesh.CommitContext(ctx)
	defer cancel()
	return rpc.RaftRefusal(s.mesh.Quorum.Change(ctx, quorum.Change{Unrevoke: key}))
}
