package secrets

import (
	"context"
	"slices"
	"sync"

	"tandem/cluster/quorum"
	"tandem/node/api"
	"tandem/node/internal/rpc"
)

// KeyStore implements api.KeyStore: the records of created keys are in the Raft state, and usage
// is counted by the node that a client calls.
type KeyStore struct {
	*Usage
	keyring *Keyring

	mu struct {
		sync.Mutex
		records []string
		changed chan struct{} // closed and replaced whenever records change
	}
}

func openKeyStore(s *Keyring) *KeyStore {
	k := &KeyStore{Usage: openUsage(s.env, s.mesh), keyring: s}
	k.mu.changed = make(chan struct{})
	return k
}

// Sync makes the API accept the keys of the present Raft state. The mesh must be open.
func (k *KeyStore) Sync() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if records := k.keyring.mesh.Quorum.State().APIKeys(); !slices.Equal(records, k.mu.records) {
		k.keyring.api.SetStoredKeys(records)
		close(k.mu.changed)
		k.mu.records, k.mu.changed = records, make(chan struct{})
	}
}

// StoreKey implements api.KeyStore.
func (k *KeyStore) StoreKey(ctx context.Context, record string) error {
	return k.commit(ctx, quorum.AddAPIKey(record), record, true)
}

// DeleteKey implements api.KeyStore.
func (k *KeyStore) DeleteKey(ctx context.Context, record, fingerprint string) error {
	return k.commit(ctx, quorum.DeleteAPIKey(record, fingerprint), record, false)
}

// commit makes a change, and waits until it applies here: a follower learns of it after the leader.
func (k *KeyStore) commit(ctx context.Context, change quorum.Change, record string, present bool) error {
	if err := k.keyring.mesh.Require(); err != nil {
		return err
	}
	ctx, cancel := k.keyring.mesh.CommitContext(ctx)
	defer cancel()
	if err := k.keyring.mesh.Quorum.Change(ctx, change); err != nil {
		return rpc.RaftRefusal(err)
	}
	for {
		k.mu.Lock()
		applied, changed := slices.Contains(k.mu.records, record) == present, k.mu.changed
		k.mu.Unlock()
		if applied {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil // it is committed, and will apply
		}
	}
}

// Tenants returns a key for each tenant that this node knows; none if it requires no key.
func (s *Keyring) Tenants() []api.Key {
	if !s.api.RequiresKey() {
		return nil
	}
	keys := s.ownTenants()
	for _, k := range s.api.Keys() {
		if k.Source != api.KeyFromSettings {
			keys = append(keys, api.Key{Name: k.Name})
		}
	}
	return keys
}
