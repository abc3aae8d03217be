package doctor

import "tandem/node/internal/secrets"

// access reports the ways in which a running node is more open than a new one.
func (d *doctor) access() {
	if d.Running == nil {
		return
	}
	for _, w := range d.Running.Warnings {
		if w.Code == secrets.WarningCode {
			d.warn("access", w.Remedy, "%s", w.Message)
		}
	}
}
