package mesh

import (
	"os"
	"path/filepath"

	"tandem/atomicfile"
	"tandem/internal/platform/power"
)

// joinedFile, in the Raft directory, says that the node was once started with --join. It finds its
// peers without that flag afterwards, and must not then be taken for the machine that others joined.
const joinedFile = "joined"

func (ms *Mesh) raftDir() string { return filepath.Join(ms.env.Config.DataDir, "raft") }

// steadiness is how likely this node is to stay on.
func (ms *Mesh) steadiness() int {
	_, err := os.Stat(filepath.Join(ms.raftDir(), joinedFile))
	joined := err == nil || len(ms.env.Config.Join) > 0
	return rankAsVoter(joined, ms.env.Config.SleepAfter > 0, power.HasBattery())
}

// rankAsVoter prefers the machine that others joined, which is usually the home's server. A laptop
// leaves without warning, and so ranks below any machine that stays awake on mains power. Releases up
// to 0.4.0 use the same ranks, but know no batteries.
func rankAsVoter(joined, sleeps, battery bool) int {
	rank := 1
	switch {
	case sleeps:
		rank = -1
	case joined:
		rank = 0
	}
	if battery {
		rank -= 2
	}
	return rank
}

// rememberJoin writes joinedFile. The Raft directory must exist.
func (ms *Mesh) rememberJoin() {
	path := filepath.Join(ms.raftDir(), joinedFile)
	if _, err := os.Stat(path); err == nil || len(ms.env.Config.Join) == 0 {
		return
	}
	if err := atomicfile.Write(path, nil, 0o600); err != nil {
		ms.env.Log.Warn("cannot record that this node has joined another; without --join it may be preferred as a voter", "error", err)
	}
}
