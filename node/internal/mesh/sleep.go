package mesh

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
)

// retireTime bounds the wait for the leader to take this node's vote.
const retireTime = 5 * time.Second

// Sleeper is a peer that sleeps.
type Sleeper struct {
	member.Member
	// Announced is false if it is only presumed to sleep. It is then still looked for and dialled,
	// or two nodes that presume it of each other would never meet again.
	Announced bool
}

// SetSleepers replaces the peers that sleep. The map must not be modified afterwards. It may be
// called before Open.
func (ms *Mesh) SetSleepers(sleepers map[member.ID]Sleeper) {
	ms.sleepers.Store(&sleepers)
	if ms.IsOpen() {
		ms.Quorum.MembersChanged()
		ms.sleepersChanged()
	}
}

func (ms *Mesh) sleeping() map[member.ID]Sleeper {
	if sleepers := ms.sleepers.Load(); sleepers != nil {
		return *sleepers
	}
	return nil
}

func (ms *Mesh) asleep(id member.ID) bool {
	_, asleep := ms.sleeping()[id]
	return asleep
}

func (ms *Mesh) announced(id member.ID) bool { return ms.sleeping()[id].Announced }

// Members is Gossip.Members with the nodes that sleep, which gossip sees as left and later forgets.
func (ms *Mesh) Members() []member.Member {
	all := slices.DeleteFunc(ms.Gossip.Members(), func(m member.Member) bool { return ms.asleep(m.ID) })
	for _, s := range ms.sleeping() {
		all = append(all, s.Member)
	}
	for i := range all {
		if all[i].ID == member.ID(ms.env.ID) && ms.retired.Load() {
			all[i].State = member.Sleeping
		}
	}
	slices.SortFunc(all, func(a, b member.Member) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return slices.CompactFunc(all, func(a, b member.Member) bool { return a.ID == b.ID })
}

// Retire gives up this node's leadership and vote until Resume. The peers must know that it sleeps.
func (ms *Mesh) Retire(ctx context.Context) {
	ms.retired.Store(true)
	ctx, cancel := context.WithTimeout(ctx, retireTime)
	defer cancel()
	if err := ms.Quorum.AwaitRemoval(ctx); err != nil {
		ms.env.Log.Info("this node sleeps as a voter; a change that needs its vote wakes it", "error", err)
	}
}

// Suspend leaves gossip and closes all peer links until Resume.
func (ms *Mesh) Suspend(ctx context.Context) {
	ms.Gossip.Suspend(ctx)
	ms.offline.Store(true)
	for _, p := range ms.Link.Peers() {
		ms.Link.Drop(p.ID)
	}
}

// Resume undoes Retire and Suspend.
func (ms *Mesh) Resume() error {
	ms.retired.Store(false)
	ms.offline.Store(false)
	return ms.Gossip.Resume()
}

// WakeAll wakes all sleeping nodes.
func (ms *Mesh) WakeAll(ctx context.Context) error {
	return ms.wake(ctx, slices.Sorted(maps.Keys(ms.sleeping()))...)
}

// CommitContext bounds a change that a client has asked for. It first wakes the voters that a quorum
// needs; if that fails, the change reports the missing quorum.
func (ms *Mesh) CommitContext(ctx context.Context) (context.Context, context.CancelFunc) {
	var asleep []member.ID
	voters, awake := ms.Quorum.Status().Voters, 0
	for _, id := range voters {
		if m, _ := ms.Gossip.Member(id); ms.asleep(id) {
			asleep = append(asleep, id)
		} else if presence.Of(m.State).Votes {
			awake++
		}
	}
	if awake <= len(voters)/2 {
		_ = ms.wake(ctx, asleep...)
	}
	return context.WithTimeout(ctx, CommitTimeout)
}
