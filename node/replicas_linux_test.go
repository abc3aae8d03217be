package node_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"tandem/node"
	"tandem/node/nodetest"
)

// The second node is a lock of an open file description, which conflicts within one process too.
func TestReplicaLeavesItsGPUToASecondNode(t *testing.T) {
	n, _ := twoGPUs(t, nodetest.Start, "auto")
	replicated := func(s node.Status) bool {
		return len(s.Models) == 1 && strings.Contains(s.Models[0].Layout, "replica on")
	}
	n.Until("there is a replica", replicated)
	names, _ := filepath.Glob(filepath.Join(os.TempDir(), "tandem-gpus-*"))
	if len(names) != 1 {
		t.Fatalf("lock files: %v", names)
	}
	f, err := os.Open(names[0])
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	mustWait := func() bool {
		lock := unix.Flock_t{Type: unix.F_WRLCK, Start: 1}
		return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
	}
	if !mustWait() {
		t.Error("a second node would not wait for the replica's GPU")
	}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Len: 1}); err != nil {
		t.Fatal(err)
	}
	n.Until("the GPU is free", func(s node.Status) bool { return !replicated(s) && !mustWait() })
	ask(t, n, essay(100, ""), 200)
}
