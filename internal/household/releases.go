package household

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
)

// StoreAsRelease7 leaves what a stopped node has stored of its default model and of removals as release
// 0.7.0 would have: without its own default in the catalog, and with only the digests of removed models.
func (m *Machine) StoreAsRelease7() {
	m.house.t.Helper()
	m.house.Notef("%s has the records of 0.7.0", m.Spec.Name)
	m.editStored("catalog.json", map[string]any{"default": nil, "declined_names": nil})
}

// StoreAsRelease6 is the same for release 0.6.0, which stored the model that was used last, if any, and no
// removals. It leaves the Raft state, so the cluster must not have a first model yet.
func (m *Machine) StoreAsRelease6(usedLast string) {
	m.house.t.Helper()
	m.house.Notef("%s has the records of 0.6.0, and has used %q last", m.Spec.Name, usedLast)
	m.editStored("catalog.json", map[string]any{"default": nil, "declined_names": nil, "declined": nil})
	m.editStored(filepath.Join("models", "state.json"), map[string]any{"used": usedLast})
}

// editStored sets fields of a JSON file in the data directory, and deletes those that are nil.
func (m *Machine) editStored(name string, changes map[string]any) {
	m.house.t.Helper()
	m.requireStopped()
	path := filepath.Join(m.DataDir(), name)
	fields := map[string]json.RawMessage{}
	data, err := os.ReadFile(path)
	if !errors.Is(err, os.ErrNotExist) {
		m.house.check(errors.Join(err, json.Unmarshal(data, &fields)))
	}
	for field, value := range changes {
		delete(fields, field)
		if value != nil {
			fields[field], err = json.Marshal(value)
			m.house.check(err)
		}
	}
	data, err = json.Marshal(fields)
	m.house.check(err)
	m.house.check(os.WriteFile(path, data, 0o600))
}
