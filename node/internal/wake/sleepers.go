// Package wake knows the peers that sleep, and wakes them: with magic packets, with this node's
// --wake-command, or through a peer that has either.
package wake

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/scheduler"
)

// Sleepers is safe for concurrent use. It calls Options.Relays without its lock.
type Sleepers struct {
	Options

	mu     sync.Mutex
	asleep map[member.ID]*sleeper
	sleeps uint64 // counts the nodes that fell asleep
}

// Options are what Sleepers needs of a node.
type Options struct {
	Env    *proc.Env
	Mesh   *mesh.Mesh
	Relays func() []member.ID // the peers that can be asked to wake a node
}

type sleeper struct {
	*reports.Sleeper
	wakeMs  float64
	attempt *attempt  // nil: nobody is waking it
	failed  time.Time // of the last attempt in this sleep
}

// New returns Sleepers that learns of nodes through Add and Remove.
func New(o Options) *Sleepers { return &Sleepers{Options: o, asleep: map[member.ID]*sleeper{}} }

// Add notes that a node sleeps. wakeMs is its measured wake time, or 0.
func (ss *Sleepers) Add(s *reports.Sleeper, wakeMs float64) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	known := cmp.Or(ss.asleep[s.Member.ID], &sleeper{})
	known.Sleeper, known.wakeMs, known.failed = s, cmp.Or(max(0, wakeMs), wakeMsDefault), time.Time{}
	ss.asleep[s.Member.ID] = known
	ss.sleeps++
}

// Remove ends the sleep of a node, which has woken or else is gone. It returns for how long this
// node has been waking it, or 0.
func (ss *Sleepers) Remove(id member.ID, woken bool) (took time.Duration) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s := ss.asleep[id]
	delete(ss.asleep, id)
	if s == nil || s.attempt == nil {
		return 0
	}
	took = time.Since(s.attempt.began)
	if woken {
		s.end(nil)
	} else {
		s.end(errNotWoken(s.Member.Name, "is no longer in the cluster"))
	}
	return took
}

// Asleep reports whether a node sleeps.
func (ss *Sleepers) Asleep(id member.ID) bool {
	return len(ss.Matching(func(s *reports.Sleeper) bool { return s.Member.ID == id })) > 0
}

// Matching lists sleeping nodes, those first that should wake soonest.
func (ss *Sleepers) Matching(match func(*reports.Sleeper) bool) (ids []member.ID) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for id, s := range ss.asleep {
		if match(s.Sleeper) {
			ids = append(ids, id)
		}
	}
	slices.SortFunc(ids, func(a, b member.ID) int {
		x, y := ss.asleep[a], ss.asleep[b]
		return cmp.Or(x.failed.Compare(y.failed), cmp.Compare(x.wakeMs, y.wakeMs), cmp.Compare(a, b))
	})
	return ids
}

// Holding lists the sleeping nodes that have a model, or without a digest its name.
func (ss *Sleepers) Holding(m reports.Target) []member.ID {
	return ss.Matching(func(s *reports.Sleeper) bool {
		return slices.ContainsFunc(s.Cards, func(c contract.Model) bool {
			if m.Digest != "" {
				return c.Digest == m.Digest
			}
			return !m.Local && catalog.SameName(c.Name, m.Name)
		})
	})
}

// Definition is the definition of a model as its node gave it before it slept.
func (ss *Sleepers) Definition(id member.ID, name string) (d models.Definition, asleep bool) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s := ss.asleep[id]; s != nil {
		return s.Definitions[catalog.BareName(name)], true
	}
	return d, false
}

// Describe completes the scheduler's view of a sleeping node, and reports whether it is being woken.
// The longer a wake is overdue, the longer it is expected to take, so waiting requests go elsewhere.
func (ss *Sleepers) Describe(node *scheduler.Node) (waking bool) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s := ss.asleep[node.ID]
	if s == nil {
		return false
	}
	node.WakeMs = s.wakeMs
	if s.attempt != nil {
		elapsed := proc.Milliseconds(time.Since(s.attempt.began))
		node.WakeMs = max(s.wakeMs-elapsed, elapsed/2)
	}
	if !s.failed.IsZero() {
		node.Mark = scheduler.Mark{Kind: scheduler.Refused, Age: time.Since(s.failed), Term: wakeAvoid}
		if s.Presumed { // it is more likely switched off
			node.Mark.Term += node.Mark.Age
		}
	}
	return s.attempt != nil
}

// Problems names the nodes that did not wake.
func (ss *Sleepers) Problems() (problems []string) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for _, s := range ss.asleep {
		if !s.failed.IsZero() {
			problems = append(problems, ss.errTimeout(s).Error())
		}
	}
	slices.Sort(problems)
	return problems
}

// DespiteSleep repeats something that failed while a node was falling asleep. The next attempt
// knows of that, and wakes the node or goes elsewhere.
func (ss *Sleepers) DespiteSleep(ctx context.Context, attempt func() error) error {
	sleeps := func() uint64 {
		ss.mu.Lock()
		defer ss.mu.Unlock()
		return ss.sleeps
	}
	for retries := sleepRetries; ; retries-- {
		before := sleeps()
		if err := attempt(); err == nil || retries == 0 || ctx.Err() != nil || sleeps() == before {
			return err
		}
	}
}

// Call is rpc.Call that wakes the peer first. Its error is that of the wake, or an *rpc.LostError.
func (ss *Sleepers) Call(ctx context.Context, peer member.ID, service string, question, answer any, limit int) error {
	return ss.DespiteSleep(ctx, func() error {
		if err := ss.Wake(ctx, peer); err != nil {
			return err
		}
		if err := rpc.Call(ctx, ss.Mesh.Link, peer, service, question, answer, limit); err != nil {
			return rpc.LostOr(ctx, peer, err)
		}
		return nil
	})
}
