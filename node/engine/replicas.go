package engine

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"tandem/internal/capacity"
	"tandem/node/internal/layout"
)

// Assumptions behind the choice of a replica.
const (
	routeResponse  = 256  // tokens of a response
	routeUntried   = 0.9  // of its expected time, so that a replica which may be faster gets measured
	routeRestore   = 0.05 // cost of a token from the prefix cache, relative to prefill
	routeTokenTime = time.Millisecond
	routeStepTime  = 30 * time.Millisecond
	// routeStale is how long rates count against a replica that gets no request. Another program may
	// have slowed its GPU, and only a request can show that this has ended.
	routeStale = 10 * time.Minute
)

const drainPoll = 20 * time.Millisecond

// replicaSet lets an engine share its requests with engines of the same model on other GPUs.
// Its lock is taken before that of any engine.
type replicaSet struct {
	sync.Mutex
	members []*Replica // none, or the engine itself first
	retired Stats      // counters of closed replicas
}

// Replica is an engine that serves part of another's requests.
type Replica struct {
	engine *Engine
	set    *replicaSet
	factor float64 // its expected time for a request, over that of the first engine

	// Guarded by set.
	detached bool
	routed   time.Time      // when it last got a request
	pending  int            // requests routed here but not queued yet
	prompts  []recentPrompt // at most one per slot, oldest first: what is probably resident
}

type recentPrompt struct {
	salt   string
	tokens []Token
}

// AddReplica makes Submit balance requests between e and other, which runs the same model with
// the same context. Stats and Stop then cover both. The caller closes the Replica.
func (e *Engine) AddReplica(other *Engine) *Replica { return e.AddUnequalReplica(other, 1) }

// AddUnequalReplica is AddReplica for an engine that is expected to take factor times as long as e.
func (e *Engine) AddUnequalReplica(other *Engine, factor float64) *Replica {
	s := &e.replicas
	s.Lock()
	defer s.Unlock()
	if s.members == nil {
		s.members = []*Replica{{engine: e, set: s, factor: 1}}
	}
	r := &Replica{engine: other, set: s, factor: factor}
	s.members = append(s.members, r)
	return r
}

// Detach ends the routing of new requests to the replica.
func (r *Replica) Detach() {
	r.set.Lock()
	defer r.set.Unlock()
	r.detached = true
}

// Close detaches the replica, lets its requests finish until ctx ends, and frees its engine.
func (r *Replica) Close(ctx context.Context) {
	r.Detach()
	tick := time.NewTicker(drainPoll)
	defer tick.Stop()
	for r.busy() && ctx.Err() == nil {
		<-tick.C
	}
	r.engine.Close(context.WithoutCancel(ctx))
	r.set.Lock()
	defer r.set.Unlock()
	r.set.retired.addCounters(r.engine.ownStats())
	r.set.members = slices.DeleteFunc(r.set.members, func(m *Replica) bool { return m == r })
}

func (r *Replica) busy() bool {
	r.set.Lock()
	defer r.set.Unlock()
	return r.requests(r.engine.ownStats()) > 0
}

func (r *Replica) requests(s Stats) int { return r.pending + s.Running + s.Queued + s.Parked }

// route submits a request to e or to one of its replicas.
func (e *Engine) route(ctx context.Context, r Request) (*Sequence, error) {
	chosen, err := e.replicas.choose(r)
	if err != nil {
		return nil, err
	}
	if chosen == nil {
		return e.submit(ctx, r)
	}
	s, err := chosen.engine.submit(ctx, r)
	e.replicas.Lock()
	defer e.replicas.Unlock()
	chosen.pending--
	return s, err
}

// choose returns the replica that would finish a request first, or nil if there is no choice.
// A free slot always beats a queue.
func (s *replicaSet) choose(r Request) (*Replica, error) {
	s.Lock()
	defer s.Unlock()
	if len(s.members) < 2 || r.Background && !r.Keep || r.Probe {
		return nil, nil
	}
	first := s.members[0].engine
	usual := s.usualLocked()
	var best *Replica
	bestTurns, bestCost, queued := math.MaxInt, 0.0, 0
	for _, m := range s.members {
		if m.detached {
			continue
		}
		stats := m.engine.ownStats()
		ahead := m.requests(stats)
		if stats.KVPool > 0 && stats.KVFree < len(r.Tokens) { // the request would wait, whatever slots are free
			stats.Slots = max(stats.Running, 1)
		}
		queued += max(ahead-stats.Slots, 0)
		if turns, cost := ahead/stats.Slots, m.cost(r, stats, usual); turns < bestTurns || turns == bestTurns && cost < bestCost {
			best, bestTurns, bestCost = m, turns, cost
		}
	}
	if limit := first.config.QueueLimit; bestTurns > 0 && queued >= limit && !s.hasShareLocked(r.Salt, limit) {
		first.mu.Lock()
		defer first.mu.Unlock()
		return nil, &QueueFullError{Limit: limit, RetryAfter: first.retryAfterLocked()}
	}
	best.pending++
	best.routed = time.Now()
	best.remember(r)
	return best, nil
}

// usualLocked returns the most recently measured rates, scaled to the first engine.
func (s *replicaSet) usualLocked() Stats {
	latest, usual := s.members[0], s.members[0].engine.ownStats()
	for _, m := range s.members[1:] {
		if own := m.engine.ownStats(); m.routed.After(latest.routed) && own.StepTime > 0 {
			latest = m
			usual.TokenTime = cmp.Or(time.Duration(float64(own.TokenTime)/m.factor), usual.TokenTime)
			usual.StepTime = time.Duration(float64(own.StepTime) / m.factor)
		}
	}
	return usual
}

// cost estimates a request's latency in seconds. Rates that are not measured, or stale, are scaled from usual.
func (r *Replica) cost(request Request, own, usual Stats) float64 {
	resident := 0
	for _, p := range r.prompts {
		resident = max(resident, p.shared(request))
	}
	cached := max(resident, request.Kept)
	prefill := float64(own.Waiting+len(request.Tokens)-cached) + routeRestore*float64(cached-resident)
	decode := routeResponse * (1 + capacity.StreamCost*float64(r.requests(own)))
	tokenTime := r.factor * cmp.Or(usual.TokenTime, routeTokenTime).Seconds()
	stepTime := r.factor * cmp.Or(routeUntried*usual.StepTime.Seconds(), routeStepTime.Seconds())
	measured := prefill*cmp.Or(own.TokenTime.Seconds(), tokenTime) + decode*cmp.Or(own.StepTime.Seconds(), stepTime)
	if !r.routed.IsZero() && time.Since(r.routed) >= routeStale {
		return min(measured, prefill*tokenTime+decode*stepTime)
	}
	return measured
}

func (p recentPrompt) shared(r Request) (n int) {
	if p.salt != r.Salt {
		return 0
	}
	for n < min(len(p.tokens), len(r.Tokens)) && p.tokens[n] == r.Tokens[n] {
		n++
	}
	return n
}

// remember replaces the prompt that a request continues, or else the oldest.
func (r *Replica) remember(request Request) {
	r.prompts = slices.DeleteFunc(r.prompts, func(p recentPrompt) bool { return p.shared(request) == len(p.tokens) })
	if len(r.prompts) >= r.engine.config.Parallel {
		r.prompts = slices.Delete(r.prompts, 0, 1)
	}
	r.prompts = append(r.prompts, recentPrompt{request.Salt, slices.Clone(request.Tokens)})
}

// Stats is a snapshot, also while a step is being computed. Its token counts are those after the
// last step. Slots and counts include replicas; Waiting is their mean, since they prefill at the
// same time, and rates are those of e.
func (e *Engine) Stats() Stats {
	s := &e.replicas
	s.Lock()
	defer s.Unlock()
	sum := e.ownStats()
	if s.members == nil {
		return sum
	}
	sum.addCounters(s.retired)
	for _, m := range s.members[1:] {
		o := m.engine.ownStats()
		if m.detached {
			o.Slots = o.Running
		}
		sum.addCounters(o)
		sum.Running, sum.Queued, sum.Parked, sum.Slots = sum.Running+o.Running, sum.Queued+o.Queued, sum.Parked+o.Parked, sum.Slots+o.Slots
		sum.KVTokens, sum.KVCells, sum.Resident = sum.KVTokens+o.KVTokens, sum.KVCells+o.KVCells, sum.Resident+o.Resident
		if !m.detached && sum.KVPool > 0 && (o.KVPool == 0 || o.KVFree > sum.KVFree) {
			sum.KVPool, sum.KVFree = o.KVPool, o.KVFree
		}
		sum.Waiting, sum.Stalled = sum.Waiting+o.Waiting, max(sum.Stalled, o.Stalled)
	}
	sum.Waiting = layout.RoundUp(sum.Waiting, len(s.members)) / len(s.members)
	return sum
}

func (s *Stats) addCounters(o Stats) {
	s.Computed, s.Reused, s.Restored, s.Exported = s.Computed+o.Computed, s.Reused+o.Reused, s.Restored+o.Restored, s.Exported+o.Exported
	s.Generated, s.Steps, s.EncoderRuns = s.Generated+o.Generated, s.Steps+o.Steps, s.EncoderRuns+o.EncoderRuns
	s.Drafted, s.Accepted = s.Drafted+o.Drafted, s.Accepted+o.Accepted
	s.Predicted, s.PredictedRight = s.Predicted+o.Predicted, s.PredictedRight+o.PredictedRight
	if o.Used.After(s.Used) {
		s.Used = o.Used
	}
	if o.LastStep.After(s.LastStep) {
		s.LastStep = o.LastStep
	}
}

func (s *replicaSet) stop() {
	s.Lock()
	defer s.Unlock()
	for _, m := range s.members[min(1, len(s.members)):] {
		m.engine.Stop()
	}
}
