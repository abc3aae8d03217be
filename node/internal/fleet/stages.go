package fleet

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
)

// Connected is Snapshot without the nodes whose report stream has broken, which shows a
// failure seconds before gossip does.
func (fl *Fleet) Connected() map[member.ID]Peer {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	all := make(map[member.ID]Peer, len(fl.mu.views))
	for id, v := range fl.mu.views {
		if v.sync.complete && presence.Of(v.member.State).Responds {
			all[id] = Peer{Member: v.member, Load: v.load, Reported: v.reported(time.Now()), RTT: v.rtt}
		}
	}
	return all
}

func (v *view) splits(digest string) bool {
	return v.load.Stages != nil && slices.Contains(v.load.Stages.Splits, digest)
}

func (v *view) leadsAny() bool {
	return v.load.Stages != nil && len(v.load.Stages.Heads) > 0 && presence.Of(v.member.State).Responds
}

// hasStageOn reports whether a view that leadsAny leads a model's pipeline, with a stage on a node.
func (v *view) hasStageOn(node member.ID, digest string) bool {
	p := v.load.Stages.Heads[digest]
	return p != nil && slices.ContainsFunc(p.Stages, func(s contract.Stage) bool { return member.ID(s.NodeID) == node })
}

// IsSplit reports whether a model runs as a pipeline, or did before some of its stages fell asleep.
func (fl *Fleet) IsSplit(digest string) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for id, v := range fl.mu.views {
		if s := fl.Power.sleeperLocked(id); v.splits(digest) || s != nil && slices.Contains(s.Stages, digest) {
			return true
		}
	}
	return false
}

// SleepingStages are the sleeping nodes that the pipeline of a model needs: the stages of its last
// plan, and a head if no other node has the file. There are none while the model is loaded, or if it
// exceeds the memory of all nodes together.
func (fl *Fleet) SleepingStages(m reports.Target) []member.ID {
	holders := fl.Sleepers.Holding(m)
	stages := fl.Sleepers.Matching(func(s *reports.Sleeper) bool { return slices.Contains(s.Stages, m.Digest) })
	if len(holders)+len(stages) == 0 || m.Digest == "" {
		return nil
	}
	fl.mu.Lock()
	defer fl.mu.Unlock()
	hasHead, whole := m.Local, false
	var memory, need int64
	for id, v := range fl.mu.views {
		if !v.member.Available() {
			continue
		}
		if s := v.load.Stages; s != nil {
			memory += s.HostBytes + s.GPUBytes
		}
		l := v.model(m, false)
		if l == nil {
			continue
		}
		if l.Loaded && v.member.Serves() && !fl.lostStageLocked(v, m.Digest) {
			return nil
		}
		if sizes := l.Facts.Split; len(sizes) > 0 {
			least := sizes[len(sizes)-1]
			need = least.Weights + least.KV + least.Output + 2*least.Buffers
		}
		hasHead = hasHead || v.member.Serves() || slices.Contains(stages, id)
		whole = whole || !v.splits(m.Digest)
	}
	placementWakes := whole && len(stages) == 0
	switch {
	case need > memory:
		return nil
	case hasHead || placementWakes || len(holders) == 0:
		return stages
	}
	return append(stages, holders[0])
}

// lostStageLocked reports whether a head's report predates the sleep of one of its stages.
func (fl *Fleet) lostStageLocked(head *view, digest string) bool {
	p := cmp.Or(head.load.Stages, &reports.StageReport{}).Heads[digest]
	return p != nil && slices.ContainsFunc(p.Stages, func(s contract.Stage) bool { return fl.Power.sleeperLocked(member.ID(s.NodeID)) != nil })
}
