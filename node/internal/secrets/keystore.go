package secrets

import (
	"context"
	"slices"
	"sync"

	"tandem/cluster/quorum"
	"tandem/node/api"
	"tandem/node/internal/rpc"
)

// KeyStore is the part of api.KeyStore that keeps the records of created keys in the Raft state.
type KeyStore struct {
	keyring *Keyring

	mu struct {
		sync.Mutex
		records []string
		changed chan struct{} // closed and replaced whenever records change
	}
}

func openKeyStore(s *Keyring) *KeyStore {
	k := &KeyStore{keyring: s}
	k.mu.changed = make(chan struct{})
	return k
}

// Sync makes the API accept the keys of the present Raft state. The mesh must be open.
func (k *KeyStore) Sync() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if records := k.keyring.Revocations.withoutDeleted(k.keyring.mesh.Quorum.State().APIKeys()); !slices.Equal(records, k.mu.records) {
		k.keyring.api.SetStoredKeys(records)
		close(k.mu.changed)
		k.mu.records, k.mu.changed = records, make(chan struct{})
	}
}

// StoreKey implements api.KeyStore.
func (k *KeyStore) StoreKey(ctx context.Context, record string) error {
	if err := k.keyring.mesh.Require(); err != nil {
		return err
	}
	if err := k.keyring.Revocations.checkCapacity(ledgerCreateMax, "create"); err != nil {
		return err
	}
	ctx, cancel := k.keyring.mesh.CommitContext(ctx)
	defer cancel()
	if err := k.keyring.mesh.Quorum.Change(ctx, quorum.AddAPIKey(record)); err != nil {
		return rpc.RaftRefusal(err)
	}
	k.await(ctx, record)
	return nil
}

// DeleteKey implements api.KeyStore. It needs no quorum.
func (k *KeyStore) DeleteKey(ctx context.Context, record, fingerprint string) error {
	if err := k.keyring.mesh.Require(); err != nil {
		return err
	}
	k.keyring.Revocations.learn(ledger{Deleted: []string{fingerprint}})
	return k.keyring.Revocations.publish(ctx, proposal{record: record})
}

// await waits until a committed record applies here: a follower learns of it after the leader.
func (k *KeyStore) await(ctx context.Context, record string) {
	for ctx.Err() == nil {
		k.mu.Lock()
		applied, changed := slices.Contains(k.mu.records, record), k.mu.changed
		k.mu.Unlock()
		if applied {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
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
