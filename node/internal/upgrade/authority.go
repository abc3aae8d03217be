package upgrade

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"tandem/cluster/member"
	"tandem/internal/program"
	"tandem/node/internal/proc"
)

// DisownClone keeps a node that is about to get a new id from signing as the one it was copied from.
func DisownClone(dataDir string) error {
	if _, err := os.Lstat(filepath.Join(dataDir, "node-id")); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := (program.Store{DataDir: dataDir}).SetAside(); err != nil {
		return fmt.Errorf("this node gets a new id, but cannot set aside the former one's key for upgrades: %w", err)
	}
	return nil
}

// Disallow withdraws the keys of nodes that were removed or reinstalled.
func Disallow(env *proc.Env, gone ...member.ID) {
	if len(gone) == 0 {
		return
	}
	store := program.Store{DataDir: env.Config.DataDir}
	for key, machine := range store.Machines() {
		if !slices.Contains(gone, member.ID(machine.ID)) {
			continue
		}
		if err := store.SetAllowed(key, false); err != nil {
			env.Log.Warn("a removed machine can still upgrade this one", "node", machine.Name, "error", err, "remedy", "tandem upgrade allow --undo "+key)
		} else {
			env.Log.Info("a removed machine can no longer upgrade this one", "node", machine.Name)
		}
	}
}

// admits reports whether this node follows a leader's orders with a key. Its own orders come from
// its data directory. Its own key in another node's hands counts for nothing.
func (m *Manager) admits(leader member.ID, key string) bool {
	if leader == member.ID(m.env.ID) {
		own, err := m.store.KeyID()
		return err == nil && own == key
	}
	admitted, err := m.store.Admit(key, program.Machine{ID: string(leader), Name: m.fleet.Name(leader)})
	if err != nil {
		m.env.Log.Warn("cannot read or record who may upgrade this machine", "error", err)
	}
	return admitted
}
