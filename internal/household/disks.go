package household

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing/synctest"

	"tandem/node"
	"tandem/node/api"
)

// Disk is a data directory that no machine uses: a snapshot, a backup or an unmounted volume.
type Disk struct {
	// Dir must not be changed. A Disk can be restored many times.
	Dir    string
	secret string
}

// Snapshot copies the data directory at one instant, whether the node runs or not.
func (m *Machine) Snapshot() Disk {
	m.house.t.Helper()
	m.house.Notef("%s has its data directory copied", m.Spec.Name)
	synctest.Wait()
	return Disk{Dir: m.copyOf(m.DataDir()), secret: m.secret}
}

// Restore replaces the data directory of a stopped node.
func (m *Machine) Restore(d Disk) {
	m.house.t.Helper()
	m.requireStopped()
	m.house.Notef("%s gets an earlier data directory", m.Spec.Name)
	m.moveDataDir(m.copyOf(d.Dir))
	m.secret = d.secret
}

// Secret reads the cluster secret in the data directory.
func (m *Machine) Secret() string {
	m.house.t.Helper()
	data, err := os.ReadFile(filepath.Join(m.DataDir(), "secret"))
	m.house.check(err)
	return strings.TrimSpace(string(data))
}

// GiveSecret changes the --secret of a stopped node.
func (m *Machine) GiveSecret(secret string) {
	m.house.t.Helper()
	m.requireStopped()
	m.house.Notef("%s is given another secret", m.Spec.Name)
	m.secret = secret
}

// RestoreModels replaces only the directory "models" of a stopped node.
func (m *Machine) RestoreModels(d Disk) {
	m.house.t.Helper()
	m.requireStopped()
	m.house.Notef("%s gets an earlier models directory", m.Spec.Name)
	models := filepath.Join(m.DataDir(), "models")
	m.house.check(os.RemoveAll(models))
	m.house.check(os.Rename(m.copyOf(filepath.Join(d.Dir, "models")), models))
}

// CloneFrom gives a stopped node the data directory of another, without its node-id.
func (m *Machine) CloneFrom(d Disk) {
	m.house.t.Helper()
	m.Restore(d)
	m.house.Notef("%s is a clone, and has its node-id deleted", m.Spec.Name)
	m.house.check(os.Remove(filepath.Join(m.DataDir(), "node-id")))
}

// Import puts a file into the store as `tandem pull NAME.gguf` does, whether the node runs or not.
// The original is deleted afterwards. Each machine has one path for each name.
func (m *Machine) Import(name string, file []byte) error {
	m.house.t.Helper()
	m.house.Notef("%s imports %s", m.Spec.Name, name)
	path := filepath.Join(m.house.dir, "imports", m.Spec.Name, name+".gguf")
	m.house.check(os.MkdirAll(filepath.Dir(path), 0o700))
	m.house.check(os.WriteFile(path, file, 0o600))
	defer func() { m.house.check(os.Remove(path)) }()
	command := &process{machine: m, sockets: m.host.NewProcess()}
	library, err := node.OpenLibrary(command.config())
	if err != nil {
		return err
	}
	return library.Pull(context.Background(), path, func(api.PullProgress) {})
}

func (m *Machine) copyOf(dir string) string {
	m.house.t.Helper()
	target := m.house.newDir(m.Spec.Name)
	m.house.check(copyTree(dir, target))
	return target
}

func (m *Machine) requireStopped() {
	m.house.t.Helper()
	if m.Running() {
		m.house.t.Fatalf("%s is running; stop it before replacing its data", m.Spec.Name)
	}
}
