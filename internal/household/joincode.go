package household

import (
	"errors"
	"time"

	"tandem/node"
	"tandem/node/nodetest"
)

func (m *Machine) showCode(code, member string, _ time.Time) {
	m.house.Notef("%s shows a code for %s", m.Spec.Name, member)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.code = code
}

// Code is the last join code that the machine has shown, or "".
func (m *Machine) Code() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.code
}

// AwaitAdmission waits until the node ends because its code was entered, and starts it again as
// `tandem serve` does.
func (m *Machine) AwaitAdmission() {
	m.house.t.Helper()
	select {
	case <-m.Closed():
	case <-time.After(nodetest.Patience):
		m.house.t.Fatalf("%s was not admitted", m.Spec.Name)
	}
	if err := m.Wait(); !isAdmitted(err) {
		m.house.t.Fatalf("%s ended with %v", m.Spec.Name, err)
	}
	m.Restart()
}

func isAdmitted(err error) bool { return errors.As(err, new(*node.AdmittedError)) }
