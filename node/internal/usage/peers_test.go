package usage

import (
	"fmt"
	"path/filepath"
	"testing"

	"tandem/cluster/member"
	"tandem/internal/ownfiles/foreigntest"
)

func TestOnlyCopiesOfPeersAreDeleted(t *testing.T) {
	s := openIn(t.TempDir())
	dir := filepath.Join(s.dir, copiesDir)
	foreigntest.Plant(t, dir, "alice.json", "notes.txt", fmt.Sprintf("%032x.json/a", 1000))
	for i := range copiesMax + 3 {
		if err := s.storeCopy(member.ID(fmt.Sprintf("%032x", i)), s.history(nil)); err != nil {
			t.Fatal(err)
		}
	}
	if copies, err := filepath.Glob(filepath.Join(dir, fmt.Sprintf("%030x??.json", 0))); err != nil || len(copies) != copiesMax {
		t.Errorf("%d copies are kept: %v", len(copies), err)
	}
}
