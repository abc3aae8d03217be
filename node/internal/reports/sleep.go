package reports

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/event"
	"tandem/node/internal/hostpower"
	"tandem/node/models"
	"tandem/scheduler"
)

// Power is reported by a node with --sleep-after.
type Power struct {
	Wakes        int     `json:"wakes"` // since its start, counting announcements that it took back
	SleptSeconds float64 `json:"slept_seconds,omitempty"`
	Blocker      string  `json:"blocker,omitempty"` // why it is idle but awake
}

// Sleeper is what a node announces. While it is awake, its notes have the last four fields.
type Sleeper struct {
	Member member.Member    `json:"member"`
	Cards  []contract.Model `json:"cards"`
	Load   LoadReport       `json:"load"`
	// Presumed says that it announced nothing, but stopped responding.
	Presumed bool            `json:"presumed,omitempty"`
	NICs     []hostpower.NIC `json:"nics,omitempty"`
	// Stages are the digests of the pipelines in whose last plan it has a stage.
	Stages      []string                     `json:"stages,omitempty"`
	Definitions map[string]models.Definition `json:"definitions,omitempty"` // by model name
	Upstreams   []contract.Upstream          `json:"upstreams,omitempty"`
}

// Epoch orders the waking periods of one node, by that node's clock alone.
type Epoch struct {
	Started time.Time `json:"started"`
	Wakes   int       `json:"wakes"`
}

// EpochOf is the Epoch of a report.
func EpochOf(m member.Member, load *LoadReport) Epoch {
	return Epoch{m.Started, cmp.Or(load.Power, &Power{}).Wakes}
}

// Compare orders two epochs of one node.
func (e Epoch) Compare(o Epoch) int {
	return cmp.Or(e.Started.Compare(o.Started), cmp.Compare(e.Wakes, o.Wakes))
}

// SleepRecord is the last news of a node that has slept.
type SleepRecord struct {
	ID     member.ID `json:"id"`
	Epoch  Epoch     `json:"epoch"`
	Asleep *Sleeper  `json:"asleep,omitempty"` // nil: it has woken, or was removed
	WakeMs float64   `json:"wake_ms,omitempty"`
}

// The power states of a Member.
const (
	StateSleeping = "sleeping"
	StateWaking   = "waking"
	StatePaused   = "paused"
)

// MemberEvent tells of the state of a node.
func MemberEvent(m member.Member, state string) event.MemberChanged {
	return event.MemberChanged{ID: string(m.ID), Name: m.Name, State: state, Role: string(m.Role)}
}

// AtRest is the report of a node that has stopped responding, as if it had unloaded its models.
func (r LoadReport) AtRest() LoadReport {
	r.Memory, r.Paused, r.Pulls = &scheduler.Memory{HostBytes: r.Memory.HostBytes, GPUBytes: r.Memory.GPUBytes}, "", nil
	if r.Stages != nil {
		r.Stages = new(*r.Stages)
		r.Stages.Heads = nil
	}
	r.Models = slices.Clone(r.Models)
	for i := range r.Models {
		l := &r.Models[i]
		l.Loaded, l.Loading, l.Crowded, l.Evicts, l.LoadMs = false, false, false, nil, scheduler.EstimatedLoadMs(l.Facts.Size)
		l.Running, l.Queued, l.Waiting, l.Active, l.Tickets = 0, 0, 0, 0, nil
	}
	return r
}
