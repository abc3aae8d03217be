package ownfiles

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tandem/internal/ownfiles/foreigntest"
)

// Mounting needs a privilege, so the parent is given the device of /proc instead.
func TestAMountPointIsForeign(t *testing.T) {
	dir := t.TempDir()
	foreigntest.Write(t, dir, "set-aside/000001/log.db")
	otherDevice, err := os.Stat("/proc")
	if err != nil {
		t.Fatal(err)
	}
	var found Listing
	err = Raft.walk(dir, otherDevice, "", &found)
	if err != nil || len(found.Files) > 0 || !slices.Equal(found.Foreign, []string{filepath.Join(dir, "set-aside")}) {
		t.Errorf("%+v, %v", found, err)
	}
}
