package ring

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"tandem/internal/ownfiles/foreigntest"
	"tandem/internal/platform"
)

// folderBytes is the disk space of a directory with all that is in it.
func folderBytes(dir string) (sum int64) {
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		sum += diskBytes(path)
		return nil
	})
	return sum
}

func plantForeignFiles(t *testing.T, dir string) {
	t.Helper()
	foreigntest.Plant(t, dir, "notes.txt", "gen-art/data", "gone-fishing/photo.jpg", "aside-from-that", "gone-gen-00000001",
		"gen-00000007/photo.jpg", "aside-00000001/photo.jpg", "gen-00000002/notes.txt")
	foreigntest.PlantLinked(t, filepath.Join(dir, "gen-00000008"), dataName, "MANIFEST")
	foreigntest.PlantLinked(t, filepath.Join(dir, "gone-gen-00000009"), dataName)
}

// fillRing writes three times the budget, so that every generation is evicted.
func fillRing(t *testing.T, r *Ring) {
	t.Helper()
	m := newRingMaker(4, 64)
	for number := range int32(3 * r.opt.Bytes / (8 << 16)) {
		put(t, r, m.chain(100+number, 8)...)
	}
}

func TestRingLeavesForeignFiles(t *testing.T) {
	t.Parallel()
	dir := ringDir(t)
	format2(t, dir, "closed")
	plantForeignFiles(t, dir)
	foreigntest.Write(t, dir, "gone-gen-00000004/data")
	wantFormat2Blocks(t, dir)
	foreigntest.WantGone(t, dir, "gone-gen-00000004", "gen-00000002/MANIFEST")

	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	fillRing(t, r)
	closeRing(t, r)
	foreigntest.WantGone(t, dir, "gen-00000001", "gen-00000002/data", "gen-00000003")
}

func TestRemoveLeavesForeignFiles(t *testing.T) {
	t.Parallel()
	dir := ringDir(t)
	format2(t, dir, "killed")
	plantForeignFiles(t, dir)
	foreigntest.Write(t, dir, "aside-00000005/data")
	Remove(dir, slog.New(slog.DiscardHandler))
	foreigntest.WantGone(t, dir, "gen-00000001", "gen-00000002/data", "gen-00000003", "aside-00000005")
}

func TestForeignFilesTakeNothingOfTheBudget(t *testing.T) {
	t.Parallel()
	dir := ringDir(t)
	format2(t, dir, "closed")
	if err := os.WriteFile(filepath.Join(dir, "disk.img"), make([]byte, 33<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	wantFormat2Blocks(t, dir)
}

func TestRingWritesThroughNoLink(t *testing.T) {
	if !platform.Symlinks {
		t.Skip("links need a privilege")
	}
	dir := ringDir(t)
	format2(t, dir, "killed")
	foreigntest.Plant(t, dir, "notes.txt")
	if err := os.Symlink("../notes.txt", filepath.Join(dir, "gen-00000001", indexName)); err != nil {
		t.Fatal(err)
	}
	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	if s := r.Stats(); s.Generations != 2 {
		t.Errorf("%+v", s)
	}
}

// An owner may link the ring's directory to another disk.
func TestALinkedRingKeepsItsBudget(t *testing.T) {
	if !platform.Symlinks {
		t.Skip("links need a privilege")
	}
	t.Parallel()
	const budget = 32 << 20
	dir := t.TempDir()
	link := filepath.Join(t.TempDir(), "disk")
	if err := os.Symlink(dir, link); err != nil {
		t.Fatal(err)
	}
	r := openTestRing(t, link, Options{Bytes: budget})
	fillRing(t, r)
	closeRing(t, r)
	if n := folderBytes(dir); n > budget || n < budget/4 {
		t.Errorf("the directory has %d bytes", n)
	}
}
