package fleet

import (
	"strconv"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/scheduler"
)

// routingSettings are the cluster settings that every placement reads.
type routingSettings struct {
	disagg scheduler.Disagg
	tuning scheduler.Tuning
	late   bool // see PlacesLate
}

// Apply takes the settings of routing from the Raft state.
func (rt *Router) Apply(s quorum.State) {
	policy, err := scheduler.PolicyByName(s.Value("preset"))
	if err != nil {
		rt.env.Log.Warn("this version does not support the cluster's preset; routing by cost", "error", err)
		policy = scheduler.Place
	}
	itlMs, _ := strconv.ParseFloat(s.Value("slo_itl_ms"), 64) // validated when it was set
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.policy = policy
	byCost := err != nil || s.Value("preset") == "cost"
	rt.settings = routingSettings{scheduler.Disagg(s.Value("disagg")), scheduler.Tuning{ITLMs: itlMs}, byCost}
}

// Disagg is this node's rule for remote prefill: --disagg, or the cluster's if that is auto.
func (rt *Router) Disagg() scheduler.Disagg {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.disaggLocked()
}

func (rt *Router) disaggLocked() scheduler.Disagg {
	if own := scheduler.Disagg(rt.env.Config.Disagg); own != "" && own != scheduler.DisaggAuto {
		return own
	}
	return rt.settings.disagg
}

// emptyStateLocked is the scheduler's input with the settings, but without nodes.
func (rt *Router) emptyStateLocked() scheduler.State {
	return scheduler.State{Entry: member.ID(rt.env.ID), Transfers: rt.cache != nil, Disagg: rt.disaggLocked(), Tuning: rt.settings.tuning}
}

// SetHomes replaces the homes that placement follows.
func (rt *Router) SetHomes(homes scheduler.Homes) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.homes = homes
}

// Home is where a model fits beside the others, or nil.
func (rt *Router) Home(digest string) *scheduler.Home {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.homes.Of(digest)
}
