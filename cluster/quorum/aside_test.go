package quorum

import (
	"path/filepath"
	"testing"

	"tandem/internal/ownfiles/foreigntest"
)

func TestSetAsideDeletesOnlyItsOwnFiles(t *testing.T) {
	dir := t.TempDir()
	parent := filepath.Join(dir, asideDir)
	foreigntest.Plant(t, parent, "000-backup/"+storeFile, "000002/notes.txt")
	foreigntest.PlantLinked(t, filepath.Join(parent, "000000"), storeFile)
	foreigntest.Write(t, parent, "000001/"+storeFile, "000002/"+mergeFile)
	for range asideMax {
		foreigntest.Write(t, dir, storeFile)
		if _, err := setAside(dir, storeFile); err != nil {
			t.Fatal(err)
		}
	}
	foreigntest.WantGone(t, parent, "000001", "000002/"+mergeFile)
}

// A former state that cannot be read is deleted, so no other file may pass for one.
func TestFormerStatesHaveExactNames(t *testing.T) {
	dir := t.TempDir()
	foreigntest.Write(t, filepath.Join(dir, formerDir), "notes.json", "12-0000abcd.json")
	if paths, err := formerPaths(dir); err != nil || len(paths) != 1 || filepath.Base(paths[0]) != "12-0000abcd.json" {
		t.Errorf("%v, %v", paths, err)
	}
}
