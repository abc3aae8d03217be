package household

import "sync/atomic"

// wrongKV is a fault of a machine's engines that nothing reports.
type wrongKV struct{ armed, struck atomic.Bool }

func (w *wrongKV) strikes() bool {
	armed := w.armed.Load()
	if armed {
		w.struck.Store(true)
	}
	return armed
}

// Miscompute makes the machine's engines write wrong KV for the token enginetest.Fragile, until
// mend is called. That reports whether they did.
func (m *Machine) Miscompute() (mend func() (struck bool)) {
	m.wrongKV.struck.Store(false)
	m.wrongKV.armed.Store(true)
	return func() bool {
		m.wrongKV.armed.Store(false)
		return m.wrongKV.struck.Load()
	}
}
