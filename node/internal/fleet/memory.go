package fleet

import (
	"cmp"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/contract"
	"tandem/scheduler"
)

// Memories is what each serving node holds, as reported or as inferred.
func (fl *Fleet) Memories() map[member.ID]scheduler.Memory {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	all := make(map[member.ID]scheduler.Memory, len(fl.mu.views))
	for id, v := range fl.mu.views {
		if v.member.Serves() {
			all[id] = *v.load.Memory
		}
	}
	return all
}

// StageMemory is what the stages of a split model take on all nodes, and how much of that on GPUs.
func (fl *Fleet) StageMemory(digest string) (total, gpu int64) {
	for _, memory := range fl.Memories() {
		for _, r := range memory.Residents {
			if r.Kind == scheduler.OccupantStage && r.Digest == digest {
				total += r.HostBytes + r.GPUBytes
				gpu += r.GPUBytes
			}
		}
	}
	return total, gpu
}

// fillGapsLocked completes the reports of older nodes, whose stages show only in the reports of heads.
func (fl *Fleet) fillGapsLocked() {
	for id, v := range fl.mu.views {
		if v.load.Memory == nil || v.load.Inferred {
			v.load.FillGaps(v.cards, fl.stagesOnLocked(id))
		}
	}
}

func (fl *Fleet) stagesOnLocked(id member.ID) (stages []scheduler.Occupant) {
	for _, head := range fl.mu.views {
		if head.load.Stages == nil || !presence.Of(head.member.State).Responds {
			continue
		}
		for digest, p := range head.load.Stages.Heads {
			for _, s := range cmp.Or(p, &contract.Pipeline{}).Stages {
				if s.NodeID == string(id) {
					stages = append(stages, scheduler.Occupant{Name: p.Model, Digest: digest, Kind: scheduler.OccupantStage, HostBytes: s.MemoryBytes})
				}
			}
		}
	}
	return stages
}
