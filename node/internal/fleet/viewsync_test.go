package fleet

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/mesh"
)

func TestAWokenNodeWaitsBrieflyForPeersThatWereAway(t *testing.T) {
	for state, want := range map[member.State]bool{member.Failed: true, member.Draining: true, member.Alive: false, member.Sleeping: false} {
		synctest.Test(t, func(t *testing.T) {
			fl := reportingPeers()
			fl.mesh, fl.env.Config.SleepAfter = &mesh.Mesh{}, time.Minute
			caller := &view{member: member.Member{State: member.Alive}}
			fl.mu.views = map[member.ID]*view{"caller": caller, "other": {member: member.Member{State: state}}}
			(&Power{env: fl.env, mu: fl.mu}).resync("caller")
			caller.sync.complete = true
			if got := fl.syncing(); got != want {
				t.Errorf("beside a peer that was %s, it waits: %t, want %t", state, got, want)
			}
			time.Sleep(gossipLag)
			if fl.syncing() {
				t.Errorf("it still waits for a peer that stays %s", state)
			}
		})
	}
}
