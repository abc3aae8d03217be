package fleet

import (
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
)

// driftInterval is how often a cluster at rest reports figures that drift: see Gist.
const driftInterval = time.Minute

// reported is when the node's load was last known. An idle node reports every change, so its last
// report holds for as long as the stream does, and nothing changes during a sleep.
func (v *view) reported(now time.Time) time.Time {
	if v.load.Idle && v.sync.complete || presence.Of(v.member.State).CanBeWoken {
		return now
	}
	return v.loaded
}

// notePeersLocked tells the activity monitor whether the cluster may rest. Older nodes never report
// Idle, so beside one of them everything keeps the pace that it expects.
//
// A peer that cannot be heard makes this node busy, not just awake: the others may hear that peer,
// and must not rest without this node.
func (fl *Fleet) notePeersLocked() {
	busy, unheard := false, 0
	for id, v := range fl.mu.views {
		switch {
		case id == member.ID(fl.env.ID) || !presence.Of(v.member.State).Responds:
		case !v.sync.complete:
			unheard++
		case !v.load.Idle:
			busy = true
		}
	}
	if unheard != fl.mu.unheard {
		fl.env.Activity.Add(unheard - fl.mu.unheard)
		fl.mu.unheard = unheard
	}
	fl.env.Activity.SetPeersBusy(busy)
}
