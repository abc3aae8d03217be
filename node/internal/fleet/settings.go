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
}

// Apply takes the settings of routing from the Raft state.
func (fl *Fleet) Apply(s quorum.State) {
	policy, err := scheduler.PolicyByName(s.Value("preset"))
	if err != nil {
		fl.env.Log.Warn("this version does not support the cluster's preset; routing by cost", "error", err)
		policy = scheduler.Place
	}
	itlMs, _ := strconv.ParseFloat(s.Value("slo_itl_ms"), 64) // validated when it was set
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.mu.policy = policy
	fl.mu.settings = routingSettings{scheduler.Disagg(s.Value("disagg")), scheduler.Tuning{ITLMs: itlMs}}
}

// Disagg is this node's rule for remote prefill: --disagg, or the cluster's if that is auto.
func (fl *Fleet) Disagg() scheduler.Disagg {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return fl.disaggLocked()
}

func (fl *Fleet) disaggLocked() scheduler.Disagg {
	if own := scheduler.Disagg(fl.env.Config.Disagg); own != "" && own != scheduler.DisaggAuto {
		return own
	}
	return fl.mu.settings.disagg
}

// emptyStateLocked is the scheduler's input with the settings, but without nodes.
func (fl *Fleet) emptyStateLocked() scheduler.State {
	return scheduler.State{Entry: member.ID(fl.env.ID), Transfers: fl.cache != nil, Disagg: fl.disaggLocked(), Tuning: fl.mu.settings.tuning}
}
