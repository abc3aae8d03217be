package pipeline

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/fleet"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/runner"
	"tandem/node/internal/stageplan"
	"tandem/node/models"
	"tandem/node/models/slice"
	"tandem/scheduler"
)

const (
	// groupRetry is how long a model stays out of groups after one did not deliver its gain.
	groupRetry = time.Hour
	// helperBuffers covers the intermediate results of a micro-batch on an expert helper.
	helperBuffers = 64 << 20
)

// RankIn describes one of the stages of a group; it is nil for a pipeline.
func RankIn(mode scheduler.StageMode, stages []scheduler.Stage, index int) *slice.Rank {
	if !mode.IsGroup() {
		return nil
	}
	r := &slice.Rank{Experts: mode == scheduler.ModeExperts, Index: index}
	for _, st := range stages {
		r.Shares = append(r.Shares, st.Share)
	}
	return r
}

func helperMemory(m *slice.Model) engine.Memory {
	memory := engine.Memory{Compute: helperBuffers}
	for _, n := range m.LayerBytes {
		memory.Weights += n
	}
	return memory
}

// loadExperts loads the slice of an expert helper, which always computes on the embedded engine's CPU.
func (sh *stageHost) loadExperts(file slice.Stage, reserved *engine.Reservation) (engine.Experts, error) {
	driver, ok := sh.env.Engines().EmbeddedDriver().(engine.ExpertDriver)
	if !ok {
		return nil, errors.New("this node's engine cannot help with experts")
	}
	experts, err := driver.LoadExperts(file.Path, sh.env.Config.Threads)
	return steppedExperts{experts, reserved}, err
}

// steppedExperts tells the pool that a helper is at work.
type steppedExperts struct {
	engine.Experts
	reserved *engine.Reservation
}

func (e steppedExperts) Apply(p *engine.Partial) error {
	defer e.reserved.Stepped()
	return e.Experts.Apply(p)
}

// mode is the kind of split that a plan for a model may have.
func (p *Manager) mode(m models.Model) scheduler.StageMode {
	ruledOut := func(r capacity.Result) bool { return r.Group != "" && r.Problem != "" }
	if len(m.Adapters()) > 0 || p.env.Config.StageMode == string(scheduler.ModeAuto) && slices.ContainsFunc(p.runner.Layouts.Results(m), ruledOut) {
		return scheduler.ModePipeline
	}
	return scheduler.StageMode(p.env.Config.StageMode)
}

// grouped reports whether a model's last plan is a group. It then stays split, also across a
// restart, although it may fit on this node.
func (p *Manager) grouped(m models.Model) bool {
	plan, _ := p.history.lookup(m.Digest)
	return plan.Mode.IsGroup() && p.mode(m) != scheduler.ModePipeline
}

// ungroup forgets a model's group.
func (p *Manager) ungroup(m models.Model) {
	if plan, _ := p.history.lookup(m.Digest); plan.Mode.IsGroup() {
		p.history.recordPlan(wire.Plan{Digest: m.Digest, Generation: plan.Generation + 1})
		p.reportChanged()
	}
}

// mayGroup reports whether asking the nodes about a group for a model that runs here is worthwhile.
// The model must have been in use, and have no second whole copy, which serves other requests at the
// same time as a group does not.
func (p *Manager) mayGroup(m models.Model) bool {
	z, err := p.sizes(m)
	if err != nil || p.env.Config.Stages != 0 || p.hasRole() || p.mode(m) == scheduler.ModePipeline {
		return false
	}
	if p.runner.Layouts.Workload(m).Unused() {
		return false
	}
	peers := p.peers()
	delete(peers, p.self())
	return z.Group.TensorUnits+z.Group.ExpertUnits > 0 && z.Active*float64(z.Whole.WeightBytes) >= scheduler.GroupBytesMin &&
		slices.ContainsFunc(candidates(peers), func(n scheduler.StageNode) bool { return n.Groups }) &&
		!slices.ContainsFunc(slices.Collect(maps.Values(peers)), func(peer fleet.Peer) bool { return servesWhole(peer, m.Digest) })
}

// verifyGain returns the observer of a group's decode steps, which gives the group up if it is no
// faster than the plan that it replaced; nil if there is nothing to go back to.
func (p *Manager) verifyGain(m models.Model, l stageplan.Layout) func(took time.Duration, context int) {
	z, err := p.sizes(m)
	if l.Rival == nil || err != nil {
		return nil
	}
	// Attention reads its KV at about the rate at which the rival reads weights.
	step := float64(time.Second) / l.Rival.DecodeRate
	check := scheduler.GainCheck{Step: time.Duration(step), PerToken: time.Duration(step * float64(p.tokenBytes(z)) / (z.Active * float64(z.Whole.WeightBytes)))}
	giveUp := sync.OnceFunc(func() {
		p.env.Go(func() {
			why := fmt.Sprintf("its group decodes no faster than the %.1f tokens/s expected without one; a node or a link may be busy", l.Rival.DecodeRate)
			p.env.Log.Warn("a group is given up", "model", m.Name, "reason", why, "retry_after", groupRetry)
			p.runner.Layouts.RuleOut(m, NewSearch(&p.env.Config, z, nil).Candidate(l).Kind, why, groupRetry)
			p.ungroup(m)
			p.runner.Pool.Discard(runner.GenerateSpec(m), why)
		})
	})
	return func(took time.Duration, context int) {
		if check.Observe(took, context) {
			giveUp()
		}
	}
}
