package secrets

import (
	"bytes"
	"syscall"
	"testing"

	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
)

// TestFirstSecretIsWrittenWhole: the first secret appears with all that is in it. A power
// loss would else leave an empty file, with which no node starts.
func TestFirstSecretIsWrittenWhole(t *testing.T) {
	dir := t.TempDir()
	watch, err := syscall.InotifyInit1(syscall.IN_NONBLOCK | syscall.IN_CLOEXEC)
	if err != nil {
		t.Skip(err)
	}
	defer syscall.Close(watch)
	if _, err := syscall.InotifyAddWatch(watch, dir, syscall.IN_MOVED_TO); err != nil {
		t.Skip(err)
	}
	if _, err := givenSecret(config.Config{DataDir: dir}, ""); err != nil {
		t.Fatal(err)
	}
	events := make([]byte, 4096)
	n, err := syscall.Read(watch, events)
	if err != nil || !bytes.Contains(events[:n], []byte(datadir.SecretFile+"\x00")) {
		t.Errorf("the file was not put in place in one step: %v", err)
	}
}
