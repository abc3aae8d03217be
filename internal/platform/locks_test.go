package platform

import (
	"os"
	"path/filepath"
	"testing"
)

func TestLock(t *testing.T) {
	name := filepath.Join(t.TempDir(), "lock")
	lock := func(try func(*os.File) (bool, error), want bool) *os.File {
		t.Helper()
		f, err := os.Create(name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		if got, err := try(f); got != want || err != nil {
			t.Fatalf("locked: %v, %v; want %v", got, err, want)
		}
		return f
	}
	holder := lock(TryLock, true)
	lock(TryLock, false)
	lock(TryLockShared, false)
	if _, err := holder.WriteString("x"); err != nil {
		t.Fatal(err)
	}
	if data, err := os.ReadFile(name); string(data) != "x" {
		t.Errorf("reading a locked file: %q, %v", data, err)
	}
	if err := Unlock(holder); err != nil {
		t.Fatal(err)
	}
	lock(TryLockShared, true)
	lock(TryLockShared, true)
	lock(TryLock, false)
}
