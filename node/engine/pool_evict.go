package engine

import (
	"cmp"
	"slices"
	"time"

	"tandem/internal/capacity"
)

// stageIdle is how long after its last step a stage counts as idle.
const stageIdle = 2 * time.Second

// busy reports whether evicting m means waiting for requests.
func (m *pooled) busy() bool {
	if m.state == poolReserved {
		return m.leases > 0 || time.Since(time.Unix(0, m.stepped.Load())) < stageIdle
	}
	return m.leases > m.borrowed
}

// loading includes a stage that has its memory, but not yet its layers.
func (m *pooled) loading() bool { return m.state == poolLoading || m.stage && m.rested.IsZero() }

// reloadCost is what evicting m costs. A burst that has ended counts as one request in the time since.
func (m *pooled) reloadCost(now time.Time) float64 {
	demand := min(m.usage.demand(now), 1/now.Sub(m.usage.at).Seconds())
	return capacity.Weight(demand) * max(m.took, time.Second).Seconds()
}

// evictionOrder sorts the residents by how readily they go for a waiter: what goes anyway,
// spare memory, and then by Hold. Among equals, idle ones precede busy and loading ones, and the
// cheapest to reload goes first.
func (v *inventory) evictionOrder(c *waiter) []*pooled {
	now, rank := time.Now(), make(map[*pooled][]float64, len(v.models))
	last := func(b bool) float64 {
		if b {
			return 1
		}
		return 0
	}
	for _, m := range v.models {
		replaced := m.stage && c.reservation != nil && c.spec.Digest == m.spec.Digest // by a new plan
		going := m.state == poolUnloading || m.state == poolReserved && m.leaving != "" || replaced
		hold := v.hold(m)
		if m.leaving != "" {
			hold = HoldNone
		}
		// A busy victim stays chosen. Its blocked requests raise its cost, so the choice would alternate.
		chosen := m.leaving != "" || slices.Contains(c.victims, m)
		rank[m] = []float64{last(!going), last(!m.spare), float64(hold), last(m.loading()), last(m.busy()), last(!chosen), m.reloadCost(now), float64(m.used)}
	}
	return slices.SortedStableFunc(slices.Values(v.models), func(a, b *pooled) int { return slices.CompareFunc(rank[a], rank[b], cmp.Compare) })
}

// victims returns the residents that have to go for a waiter, and whether that is enough.
func (v *inventory) victims(c *waiter, have int64) (victims []*pooled, enough bool) {
	need := space(c.memory, c.reservation == nil)
	if v.fits(need, have, func(*pooled) bool { return true }) { // saves sorting
		return nil, true
	}
	return capacity.Victims(v.node(have), need, v.evictionOrder(c), (*pooled).takes)
}

// fits reports whether a load fits beside the residents that count.
func (v *inventory) fits(need capacity.Space, have int64, counts func(*pooled) bool) bool {
	var used capacity.Space
	for _, m := range v.models {
		if counts(m) {
			used = used.Plus(m.takes())
		}
	}
	return v.node(have).Fits(need, used)
}

func (v *inventory) node(host int64) capacity.Node {
	c := v.config
	return capacity.Node{Space: capacity.Space{Host: host, GPU: c.GPUBudget, Engines: c.MaxLoaded}, Limit: c.Limit, GPUOverflows: c.GPUOverflows}
}

func (m *pooled) takes() capacity.Space { return space(m.memory, m.state != poolReserved) }

// space is what an engine or a reservation takes.
func space(m Memory, isEngine bool) capacity.Space {
	s := capacity.Space{Host: m.Total(), GPU: m.Device}
	if isEngine {
		s.Engines = 1
	}
	return s
}
