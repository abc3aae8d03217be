package ring

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// Windows, macOS and some file systems of Linux do not show reserved space.
func TestReservedRoomCountsUntilItIsReleased(t *testing.T) {
	const budget = 4 << 20
	room := newDiskRoom(t.TempDir(), geometry{budget: budget})
	dir := filepath.Join(room.dir, generationPrefix+"00000001")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.Create(filepath.Join(dir, dataName))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := errors.Join(room.take(f, 0, budget/2, true), f.Truncate(0)); err != nil {
		t.Fatal(err)
	}
	if room.measure(); room.bytes() < budget/2 {
		t.Errorf("%d bytes are counted, but %d are reserved", room.bytes(), budget/2)
	}
	room.release(f.Name())
	if room.measure(); room.bytes() >= budget/2 {
		t.Errorf("%d bytes are counted after the release", room.bytes())
	}
}
