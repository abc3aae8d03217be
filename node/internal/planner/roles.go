package planner

import (
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/scheduler"
)

// Roles is the part that this node has, and how it comes to another one: it tells the
// others, which route by the new role from then on, finishes what it has, and then takes
// it. Nothing that runs is cut off.
//
// The role follows from the last plan, the members and what this node knows of itself:
// it needs no leader, and holds without one.
type Roles struct {
	planner *Planner
	wake    chan struct{} // one slot: something changed

	mu      sync.Mutex
	plan    quorum.RolePlan
	applies bool // the planner's mode lets plans count
	next    member.Role
	since   time.Time // of next; zero: the role that it has is the right one
	why     string
	history []PlanChange // the newest at the end
}

// PlanChange is a plan that came to hold, as this node saw it.
type PlanChange struct {
	Time   time.Time         `json:"time"`
	Epoch  uint64            `json:"epoch"`
	Roles  map[string]string `json:"roles"` // by name; others are hybrid
	Reason string            `json:"reason"`
}

const (
	// roleDrain bounds how long a node finishes what it has before it takes a role; what
	// runs then goes on beside it.
	roleDrain = 2 * time.Minute
	// rolePoll is how often it is looked at while nothing tells of a change.
	rolePoll       = time.Second
	roleDrainPoll  = 20 * time.Millisecond
	planHistoryMax = 20
)

func newRoles(p *Planner) *Roles { return &Roles{planner: p, wake: make(chan struct{}, 1)} }

// Apply takes over the plan of the nodes. It is called by the quorum's watcher.
func (r *Roles) Apply(s quorum.State) {
	r.mu.Lock()
	if s.RolePlan.Epoch != r.plan.Epoch {
		c := PlanChange{Time: time.Now(), Epoch: s.RolePlan.Epoch, Roles: map[string]string{}, Reason: s.RolePlan.Reason}
		for id, role := range s.RolePlan.Roles {
			c.Roles[r.planner.fleet.Name(id)] = string(role)
		}
		r.history = append(r.history, c)
		if len(r.history) > planHistoryMax {
			r.history = slices.Delete(r.history, 0, 1)
		}
	}
	r.plan = s.RolePlan
	r.applies = plannerMode(r.planner.env.Config.Planner, s.Value("planner")) == plannerAuto
	r.mu.Unlock()
	r.Wake()
}

func (r *Roles) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Run takes roles until the node stops.
func (r *Roles) Run() {
	tick := r.planner.env.Activity.NewTicker(rolePoll)
	defer tick.Stop()
	for {
		if r.step() {
			r.planner.env.Activity.Touch()
			tick.SetPeriod(roleDrainPoll)
		} else {
			tick.SetPeriod(rolePoll)
		}
		select {
		case <-tick.C:
		case <-r.wake:
		case <-r.planner.env.Stopping.Done():
			return
		}
	}
}

// Pending is the role that this node is about to take, "" if it has the right one.
func (r *Roles) Pending() member.Role {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.since.IsZero() {
		return ""
	}
	return r.next
}

// step looks at which role is the right one, and takes it when the old one is done.
// True: it is being drained for another one.
func (r *Roles) step() (draining bool) {
	self, ok := r.planner.mesh.Gossip.Member(member.ID(r.planner.env.ID))
	if !ok {
		return false
	}
	var fixed member.Role
	if r.planner.FixedRole() {
		fixed = r.planner.ConfiguredRole()
	}
	measured := r.planner.measuredSomething()
	members := r.planner.mesh.Gossip.Members()
	r.mu.Lock()
	var plan map[member.ID]member.Role
	if r.applies {
		plan = r.plan.Roles
	}
	role, why := scheduler.OwnRole(self.ID, fixed, plan, members, measured)
	r.why = why
	if role == self.Role {
		r.since = time.Time{}
		r.mu.Unlock()
		return false
	}
	if r.since.IsZero() || r.next != role {
		r.next, r.since = role, time.Now()
		r.mu.Unlock()
		r.planner.env.Events.Emit(event.RoleDraining{From: string(self.Role), To: string(role), Left: r.planner.leftOf(role), Reason: why})
		r.planner.reportChanged()
		return true
	}
	since := r.since
	r.mu.Unlock()
	took := time.Since(since)
	left := r.planner.leftOf(role)
	// Others have to hear of it before nothing new comes.
	if took < 2*fleet.ReportInterval || left > 0 && took < roleDrain {
		return true
	}
	if err := r.planner.mesh.Gossip.Update(func(m *member.Member) { m.Role = role }); err != nil {
		r.planner.env.Log.Warn("could not announce the new role; retrying", "role", role, "error", err)
		return true
	}
	r.mu.Lock()
	r.since = time.Time{}
	r.mu.Unlock()
	r.planner.reportChanged()
	r.planner.env.Events.Emit(event.RoleTaken{From: string(self.Role), To: string(role), Seconds: took.Seconds(), Left: left, Reason: why})
	return false
}

// FixedRole tells whether --role, or a person since, says what this node does.
func (p *Planner) FixedRole() bool {
	return p.givenRole() != "" || p.env.Config.Role != "auto" && p.env.Config.Role != ""
}

// leftOf counts what runs here and is not of a role: answers of a node that is to compute
// prompts for others, and prompts of others of one that is to answer.
func (p *Planner) leftOf(role member.Role) int {
	prefills := p.prefills.Count()
	switch role {
	case member.Decode:
		return prefills
	case member.Prefill:
		all := 0
		for _, m := range p.runner.Pool.Loaded() {
			all += m.Running + m.Queued + m.Stats.Parked
		}
		return max(0, all-prefills)
	}
	return 0
}

// measuredSomething tells whether this node knows how fast one of its models is.
func (p *Planner) measuredSomething() bool {
	for _, m := range p.runner.Pool.Loaded() {
		if m.Stats.TokenTime > 0 {
			return true
		}
		if model, err := p.store.Resolve(m.Spec.Model); err == nil {
			if _, ok := p.bench.Results(model); ok {
				return true
			}
		}
	}
	return false
}

// ConfiguredRole is the role that --role asks for; auto begins as hybrid.
func (p *Planner) ConfiguredRole() member.Role {
	if role := p.givenRole(); role != "" {
		return member.Role(role)
	}
	if p.env.Config.Role == "auto" || p.env.Config.Role == "" {
		return member.Hybrid
	}
	return member.Role(p.env.Config.Role)
}

// givenRole is the role that this node was given since it was started; "" is none.
func (p *Planner) givenRole() string {
	if role := p.override.Load(); role != nil && *role != "auto" {
		return *role
	}
	return ""
}

// SetRole overrides --role and the plan until the node restarts; "auto" ends the override.
func (p *Planner) SetRole(role string) {
	p.override.Store(&role)
	p.Roles.Wake()
}

// Role is what this node does in the cluster.
func (p *Planner) Role() string {
	if p.mesh.IsOpen() {
		if m, ok := p.mesh.Gossip.Member(member.ID(p.env.ID)); ok {
			return string(m.Role)
		}
	}
	return string(p.ConfiguredRole())
}
