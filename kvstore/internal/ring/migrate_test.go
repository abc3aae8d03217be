package ring

import (
	"archive/zip"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// format2 unpacks a ring that release 0.2.0 left, "closed" or "killed". Each of its three
// generations has a chain of ten blocks. Block 9 was forgotten, and block 4 was forgotten
// and written again.
func format2(t *testing.T, dir, kind string) {
	t.Helper()
	archive, err := zip.OpenReader("testdata/format2.zip")
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	files, err := fs.Sub(archive, kind)
	if err == nil {
		err = os.CopyFS(dir, files)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func wantFormat2Blocks(t *testing.T, dir string) {
	t.Helper()
	m, r := newRingMaker(1, 2), openTestRing(t, dir, Options{Bytes: 32 << 20})
	defer closeRing(t, r)
	for number := range int32(3) {
		for i, rec := range m.chain(number, 10) {
			if found := m.verify(t, r, rec.Header.ID); found != (i != 9) {
				t.Errorf("chain %d, block %d: found is %t", number, i, found)
			}
		}
	}
	if s := r.Stats(); s.Blocks != 27 || s.Generations != 3 || s.SetAside > 0 || m.bad.Load() > 0 {
		t.Errorf("%+v, %d damaged", s, m.bad.Load())
	}
}

func wantMigrated(t *testing.T, dir string) {
	t.Helper()
	var want []string
	for seq := uint64(1); seq <= 3; seq++ {
		name := fmt.Sprintf(filepath.FromSlash("/%s%08d/"), generationPrefix, seq)
		want = append(want, name+dataName, name+forgottenName, name+indexName)
		g := generation{seq: seq, dir: dir + name}
		g.position, _ = fileBytes(t, g.path(dataName))
		if _, ok := g.readIndex(); !ok {
			t.Errorf("%s has no valid index", name)
		}
	}
	if got := ringFiles(t, dir); !slices.Equal(got, append(want, string(filepath.Separator)+ringLockName)) {
		t.Errorf("the files are %v", got)
	}
}

// A migration deletes the old index files one by one and then writes the new ones. The
// next start completes it wherever it was killed.
func TestFormat2Migrates(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"closed", "killed"} {
		for _, deleted := range []string{"nothing", "*.mem", "[0A-Z]*"} {
			dir := ringDir(t)
			format2(t, dir, kind)
			names, _ := filepath.Glob(filepath.Join(dir, "*", deleted))
			for _, name := range names {
				os.Remove(name)
			}
			wantFormat2Blocks(t, dir)
			wantMigrated(t, dir)
			if deleted == "nothing" {
				for seq, torn := range map[string]int64{"2": 100, "3": 0} {
					if err := os.Truncate(filepath.Join(dir, "gen-0000000"+seq, indexName), torn); err != nil {
						t.Fatal(err)
					}
				}
				wantFormat2Blocks(t, dir)
				wantMigrated(t, dir)
			}
		}
	}
}

// A generation without a data file cannot be used.
func TestRingSetsOtherFormatsAside(t *testing.T) {
	t.Parallel()
	dir := ringDir(t)
	for i := range 5 { // more than are kept
		other := filepath.Join(dir, fmt.Sprintf("%s%08d", generationPrefix, 1000+i))
		if err := errors.Join(os.MkdirAll(other, 0o700), os.WriteFile(filepath.Join(other, "MANIFEST"), nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	if s := r.Stats(); s.SetAside != 5 || s.Blocks != 0 {
		t.Errorf("%+v; wanted 5 set aside", s)
	}
	if n := len(r.asides()); n != asidesMax {
		t.Errorf("%d folders are kept; wanted %d", n, asidesMax)
	}
	put(t, r, newRingMaker(4, 64).chain(1, 5)...)
}
