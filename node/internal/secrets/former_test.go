package secrets

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"tandem/internal/ownfiles/foreigntest"
	"tandem/node/internal/proc"
)

func TestJoiningSetsOnlyRaftFilesAside(t *testing.T) {
	dir := t.TempDir()
	foreigntest.Plant(t, dir, "raft/paper.pdf", "raft-alone/notes.txt")
	foreigntest.Write(t, dir, "raft/log.db", "raft-alone/merge.json")
	env := &proc.Env{Log: slog.New(slog.DiscardHandler)}
	env.Config.DataDir = dir
	if err := (&Keyring{env: env}).dropFormerKeys(); err != nil {
		t.Fatal(err)
	}
	foreigntest.WantGone(t, dir, "raft/log.db", "raft-alone/merge.json")
	if _, err := os.Stat(filepath.Join(dir, "raft-alone/log.db")); err != nil {
		t.Error(err)
	}
}
