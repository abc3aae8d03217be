package engine

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"tandem/internal/capacity"
)

// DemandWindow is the time constant of demand, which is in requests per second: each request adds
// 1/DemandWindow, and the sum decays by a factor of e per DemandWindow.
const DemandWindow = capacity.DemandSeconds * time.Second

// usageMax bounds the models that a pool remembers beside its residents.
const usageMax = 256

// Hold is why a resident stays. Those with a higher Hold are evicted later, but none is exempt:
// a request that fits no other way is served.
type Hold int

// The holds.
const (
	HoldNone      Hold = iota
	HoldPlan           // the planner wants it here
	HoldKeepAlive      // a request asked for a negative keep_alive
	HoldPin            // the owner pinned it; it does not expire
)

// String is "", "plan", "keep_alive" or "pin".
func (h Hold) String() string {
	return map[Hold]string{HoldPlan: "plan", HoldKeepAlive: "keep_alive", HoldPin: "pin"}[h]
}

// usage is what a pool knows about a model, whether or not it is loaded.
type usage struct {
	spec  Spec // of the last request, with the digest once that is known
	stage bool
	rate  float64 // the demand at the time of the last request
	at    time.Time
	keep  time.Duration // the last keep_alive that a request gave; 0: none
	took  time.Duration // the last load
	least Memory        // its estimate at the last load; zero once it was unloaded for want of use
}

func (u *usage) demand(now time.Time) float64 {
	return u.rate * math.Exp(-now.Sub(u.at).Seconds()/DemandWindow.Seconds())
}

// count records a request.
func (u *usage) count(s Spec) {
	now := time.Now()
	s.Digest = cmp.Or(s.Digest, u.spec.Digest)
	u.spec, u.rate, u.at = s, u.demand(now)+1/DemandWindow.Seconds(), now
}

// Discount takes a share of the lease's request out of the demand, because another node does that much of it.
func (l *Lease) Discount(share float64) {
	l.pool.mu.Lock()
	defer l.pool.mu.Unlock()
	u := l.model.usage
	u.rate = max(0, u.rate-share/DemandWindow.Seconds())
}

// keepAtLeast is the longer of keep and what a request has asked for.
func (u *usage) keepAtLeast(keep time.Duration) time.Duration {
	if keep < 0 || u.keep < 0 {
		return -1
	}
	return max(keep, u.keep)
}

// usageOf finds or adds the record of an engine.
func (v *inventory) usageOf(s Spec) *usage {
	if m := v.find(s); m != nil {
		return m.usage
	}
	return v.remember(&usage{spec: s}, func(u *usage) bool { return !u.stage && v.same(u.spec, s) })
}

// remember returns the record that matches, or else adds fresh.
func (v *inventory) remember(fresh *usage, matches func(*usage) bool) *usage {
	if i := slices.IndexFunc(v.usage, matches); i >= 0 {
		return v.usage[i]
	}
	if absent := v.absent(); len(absent) >= usageMax {
		oldest := slices.MinFunc(absent, func(a, b *usage) int { return a.at.Compare(b.at) })
		v.usage = slices.DeleteFunc(v.usage, func(u *usage) bool { return u == oldest })
	}
	v.usage = append(v.usage, fresh)
	return fresh
}

// absent returns the records of models that are not resident.
func (v *inventory) absent() []*usage {
	return slices.DeleteFunc(slices.Clone(v.usage), func(u *usage) bool {
		return slices.ContainsFunc(v.models, func(m *pooled) bool { return m.usage == u })
	})
}

// Identify records the digest of an engine whose Spec lacks it.
func (p *Pool) Identify(s Spec, digest string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m := p.mu.find(s); m != nil {
		m.usage.spec.Digest = digest
	}
}

// SetHolds replaces the holds of the planner and the owner, by digest. They apply to engines and
// stages, also to those that are loaded later.
func (p *Pool) SetHolds(holds map[string]Hold) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !maps.Equal(holds, p.mu.holds) {
		p.mu.holds = maps.Clone(holds)
		p.poke()
		p.serveLocked()
	}
}

func (v *inventory) hold(m *pooled) Hold {
	if m.usage.keep < 0 {
		return max(v.holds[m.usage.spec.Digest], HoldKeepAlive)
	}
	return v.holds[m.usage.spec.Digest]
}

// keep is how long m stays idle; negative: for ever.
func (v *inventory) keep(m *pooled) time.Duration {
	if v.hold(m) == HoldPin {
		return -1
	}
	return m.keep
}

// ModelDemand is the recent use of a model on this node.
type ModelDemand struct {
	Spec     Spec          // of the last request
	Demand   float64       // requests per second; see DemandWindow
	LoadTime time.Duration // of the last load; 0: unknown
}

// Demands lists the engines that were asked for, loaded or not. A pipeline counts on its head.
func (p *Pool) Demands() (all []ModelDemand) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, u := range p.mu.usage {
		if !u.stage && u.rate > 0 {
			all = append(all, ModelDemand{Spec: u.spec, Demand: u.demand(now), LoadTime: u.took})
		}
	}
	return all
}

// Displaced is the least memory of each model that was asked for within DemandWindow and has been
// evicted, most recent first. A load that leaves room for them ends the swapping.
func (p *Pool) Displaced() (all []Memory) {
	p.mu.Lock()
	defer p.mu.Unlock()
	absent := p.mu.absent()
	slices.SortFunc(absent, func(a, b *usage) int { return b.at.Compare(a.at) })
	for _, u := range absent {
		if u.least != (Memory{}) && time.Since(u.at) < DemandWindow {
			all = append(all, u.least)
		}
	}
	return all
}
