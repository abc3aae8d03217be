package scheduler

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
)

// Preload is a model that is loaded ahead of its usual time, into memory that nothing else needs.
type Preload struct {
	Model  string       `json:"model"`
	Digest string       `json:"digest"`
	Node   member.ID    `json:"node"`
	State  PreloadState `json:"state"`
	Until  time.Time    `json:"until"`  // when it is given up
	Tokens int          `json:"tokens"` // of the longest prompt that is expected
	// KeepAwake says that its node must not sleep now, and Woken that it was woken for it, which takes WakeMs.
	KeepAwake bool    `json:"keep_awake,omitempty"`
	Woken     bool    `json:"woken,omitempty"`
	WakeMs    float64 `json:"wake_ms,omitempty"`
}

// PreloadState is how far a Preload has come.
type PreloadState string

// The states of a Preload.
const (
	PreloadWaking  PreloadState = "waking"
	PreloadLoading PreloadState = "loading"
	PreloadLoaded  PreloadState = "loaded"
	PreloadEnded   PreloadState = "ended" // it was unloaded, or the owner suspended its node
)

// planPreloads gives the memory that is left to the models whose usual time is near.
func (c *cluster) planPreloads() {
	for _, e := range c.in.Expected {
		planned := slices.ContainsFunc(c.plan.Preloads, func(p Preload) bool { return p.Digest == e.Digest })
		stopped := slices.ContainsFunc(c.hosts, func(n *site) bool { return cmp.Or(n.file(e.Digest), &ClusterFile{}).Stopped })
		if e.LoadUntil.IsZero() || planned || stopped {
			continue
		}
		if p, found := c.preload(e); found {
			c.plan.Preloads = append(c.plan.Preloads, p)
		}
	}
}

func (c *cluster) preload(e Expectation) (_ Preload, found bool) {
	var before Preload
	if i := slices.IndexFunc(c.in.Previous.Preloads, func(p Preload) bool { return p.Digest == e.Digest }); i >= 0 {
		before = c.in.Previous.Preloads[i]
	}
	// A node may fall asleep before the wake is due, so the wake is a second attempt.
	firstWake := e.Wake && !before.KeepAwake
	if n := c.host(before.Node); n != nil {
		loaded := n.holds(e.Digest)
		suspended := n.asleep && before.State != PreloadWaking
		switch {
		case loaded && before.State != PreloadEnded:
			before.State, before.KeepAwake = PreloadLoaded, e.Wake
			return before, true
		case firstWake:
		case before.State == PreloadEnded, before.State == PreloadLoaded, suspended:
			before.State = PreloadEnded
			return before, true
		}
	}
	// A pin or a resident needs no preload, and a reservation is for a model that is in use.
	n := c.preloadHost(e)
	if n == nil || len(c.plan.Of(e.Digest)) > 0 {
		return Preload{}, false
	}
	f := n.file(e.Digest)
	n.free = n.free.Minus(f.takes())
	p := Preload{Model: f.Name, Digest: e.Digest, Node: n.ID, State: PreloadLoading, Until: e.LoadUntil, Tokens: e.UsualTokens, KeepAwake: e.Wake}
	switch {
	case n.asleep:
		p.State, p.Woken, p.WakeMs = PreloadWaking, true, n.WakeMs
	case before.Node == n.ID:
		p.Woken, p.WakeMs = before.Woken, before.WakeMs
	}
	return p, true
}

// preloadHost prefers the node that usually serves a model, since it has the cached prefixes. No
// other node loads it on a CPU if one could on a GPU. nil: there is no room.
func (c *cluster) preloadHost(e Expectation) *site {
	onGPU := func(n *site) bool {
		f := n.file(e.Digest)
		return f != nil && f.GPUBytes > f.HostBytes
	}
	gpuOnly, home := slices.ContainsFunc(c.hosts, onGPU), cmp.Or(c.plan.Homes.Of(e.Digest), &Home{})
	options := slices.DeleteFunc(slices.Clone(c.hosts), func(n *site) bool {
		f := n.file(e.Digest)
		able := f != nil && n.Preloads && !n.Manual && !n.PrefillOnly && f.HostBytes+f.GPUBytes > 0 && n.Failed[e.Digest] == ""
		if !able || n.asleep && !e.Wake {
			return true
		}
		room := n.free.Holds(f.takes()) && !slices.Contains(home.Avoid, n.ID)
		standsIn := !n.asleep && (onGPU(n) || !gpuOnly)
		return !room || n.Name != e.UsualNode && !standsIn
	})
	if len(options) == 0 {
		return nil
	}
	return slices.MinFunc(options, func(a, b *site) int {
		return cmp.Or(prefer(a.Name == e.UsualNode, b.Name == e.UsualNode), prefer(!a.MaySleep, !b.MaySleep))
	})
}
