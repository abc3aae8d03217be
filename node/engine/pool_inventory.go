package engine

import (
	"slices"
	"time"
)

// inventory is the bookkeeping of a Pool: what is resident, how much each model is used, and what
// a load would evict. It never loads, unloads or waits. Pool.mu guards it.
type inventory struct {
	config  *PoolConfig
	models  []*pooled
	usage   []*usage
	holds   map[string]Hold // by digest
	changes []Change
}

func (v *inventory) same(a, b Spec) bool { return a == b || v.config.ShareWeights && a.SameWeights(b) }

// find returns the engine that was loaded with s, or else one that s may share.
func (v *inventory) find(s Spec) (found *pooled) {
	for _, m := range v.models {
		switch {
		case m.state == poolReserved:
		case m.spec == s:
			return m
		case v.same(m.usage.spec, s):
			found = m
		}
	}
	return found
}

// admit begins to count an engine or a reservation.
func (v *inventory) admit(m *pooled) {
	m.began = time.Now()
	v.models = append(v.models, m)
}

// loaded records the end of a load.
func (v *inventory) loaded(m *pooled) {
	m.took, m.rested = time.Since(m.began), time.Now()
	m.usage.took = m.took
	v.record(m, true, m.reason)
}

// forget removes an engine that is freed or was never loaded.
func (v *inventory) forget(m *pooled) {
	i := slices.Index(v.models, m)
	v.models = slices.Delete(v.models, i, i+1)
	close(m.gone)
}

// expires is zero for never. While m is leased, it is as if that ended now.
func (v *inventory) expires(m *pooled) time.Time {
	switch keep := v.keep(m); {
	case keep < 0:
		return time.Time{}
	case m.leases > m.borrowed:
		return time.Now().Add(keep)
	default:
		return m.rested.Add(keep)
	}
}
