package household

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"tandem/internal/platform"
	"tandem/internal/program"
	"tandem/internal/sockets"
)

// runningProgram is the program of a machine whose Spec has a Version.
type runningProgram struct {
	version string
	start   program.Start
	network sockets.Network
}

func (p runningProgram) Version() string                                     { return p.version }
func (p runningProgram) Start() program.Start                                { return p.start }
func (p runningProgram) Listen(at string) (net.Listener, error)              { return sockets.Listen(p.network, at) }
func (runningProgram) Hold(net.Listener) error                               { return nil }
func (runningProgram) Manual(string) string                                  { return "" }
func (runningProgram) Prepare(context.Context, string, string, string) error { return nil }

// Upgrades holds the machine's keys, orders and programs.
func (m *Machine) Upgrades() program.Store { return program.Store{DataDir: m.DataDir()} }

// AllowUpgrades is `tandem upgrade allow` with the key of another machine.
func (m *Machine) AllowUpgrades(from *Machine) {
	m.house.t.Helper()
	m.house.Notef("%s allows upgrades from %s", m.Spec.Name, from.Spec.Name)
	key, err := from.Upgrades().KeyID()
	m.house.check(err)
	m.house.check(m.Upgrades().SetAllowed(key, true))
}

// IssueUpgrade stores a program and its order, as `tandem upgrade` does before it calls the node.
func (m *Machine) IssueUpgrade(version string) error {
	m.house.Notef("%s has an order for %s", m.Spec.Name, version)
	content := strings.Repeat(version, 20_000)
	b := program.Build{Platform: platform.Name, SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(content))), Size: int64(len(content))}
	err := m.Upgrades().Add(b, func(w io.Writer) error {
		_, err := io.WriteString(w, content)
		return err
	})
	if err != nil {
		return err
	}
	return m.Upgrades().Issue(version, []program.Build{b}, time.Now())
}

// AwaitsUpgrade reports whether the node has ended by itself to try a new program. The trial lasts
// until the test calls EndTrial, or stops the machine.
func (m *Machine) AwaitsUpgrade() bool {
	if !m.Running() {
		return false
	}
	select {
	case <-m.Closed():
		return errors.Is(m.Wait(), program.ErrRestart)
	default:
		return false
	}
}

// StartTrial is Start of a new program, which checks its health and exits.
func (m *Machine) StartTrial() {
	m.house.t.Helper()
	m.start(program.ForTrial)
}

// EndTrial starts the node again: with the new version, or after a failure with the old one.
func (m *Machine) EndTrial(failure error) {
	m.house.t.Helper()
	m.Shutdown()
	store := m.Upgrades()
	attempt := store.Attempt()
	if failure != nil {
		attempt.Error = failure.Error()
	} else {
		if !attempt.Back {
			m.house.check(store.Keep(m.Spec.Version, store.Path(attempt.Build.SHA256)))
		}
		attempt.Error = ""
		m.Spec.Version = attempt.Version
	}
	m.house.check(store.SaveAttempt(attempt))
	m.house.Notef("%s has %s after its trial", m.Spec.Name, m.Spec.Version)
	m.start(program.AfterTrial)
}
