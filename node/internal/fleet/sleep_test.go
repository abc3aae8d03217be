package fleet

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/ownfiles/foreigntest"
	"tandem/node/internal/event"
)

func TestWakingDeletesOnlyThatNodesBlockIndex(t *testing.T) {
	fl := reportingPeers()
	fl.env.Config.DataDir = t.TempDir()
	fl.env.Log = slog.New(slog.DiscardHandler)
	fl.env.Events = &event.Hub{}
	dir := filepath.Join(fl.env.Config.DataDir, sleeperBlocksDir)
	id := strings.Repeat("a", 32)
	foreigntest.Write(t, dir, id)
	foreigntest.Plant(t, dir, "notes.txt", id+".bak", strings.Repeat("b", 32))
	fl.Power.powerChanged(member.Member{ID: member.ID(id), State: member.Alive})
	foreigntest.WantGone(t, dir, id)
}
