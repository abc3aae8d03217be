package ownfiles

import (
	"os"
	"path/filepath"
	"testing"

	"tandem/internal/ownfiles/foreigntest"
)

func TestRemoveLeavesForeignEntries(t *testing.T) {
	dir := t.TempDir()
	foreigntest.Write(t, dir, "log.db", "last.json.new12345678", "set-aside/000001/log.db", "set-aside/000002/merge.json")
	foreigntest.Plant(t, dir, "paper.pdf", "log.db.bak", "merge.json/notes", "set-aside/000002/notes", "set-aside/2024/log.db")
	foreigntest.PlantLinked(t, filepath.Join(dir, "set-aside/000003"), "log.db")
	if err := Raft.Remove(dir); err != nil {
		t.Fatal(err)
	}
	foreigntest.WantGone(t, dir, "log.db", "last.json.new12345678", "set-aside/000001", "set-aside/000002/merge.json")
}

func TestRemoveDoesNotEnterALinkedDirectory(t *testing.T) {
	link := filepath.Join(t.TempDir(), "raft")
	foreigntest.PlantLinked(t, link, "log.db")
	if err := Raft.Remove(link); err != nil {
		t.Fatal(err)
	}
}

func TestMoveTakesOnlyOwnFiles(t *testing.T) {
	for _, foreign := range [][]string{nil, {"from/paper.pdf"}, {"to/paper.pdf"}} {
		dir := t.TempDir()
		own := []string{"log.db", "set-aside/000001/log.db"}
		foreigntest.Write(t, filepath.Join(dir, "from"), own...)
		foreigntest.Plant(t, dir, foreign...)
		if err := Raft.Move(filepath.Join(dir, "from"), filepath.Join(dir, "to")); err != nil {
			t.Fatal(err)
		}
		foreigntest.WantGone(t, dir, "from/log.db", "from/set-aside")
		for _, name := range own {
			if data, err := os.ReadFile(filepath.Join(dir, "to", name)); string(data) != name {
				t.Errorf("beside %v: %s has %q: %v", foreign, name, data, err)
			}
		}
	}
}
