package compute

import (
	"os"
	"path/filepath"
	"testing"
)

// TestSlack: the slack was set before Go's runtime started its threads.
func TestSlack(t *testing.T) {
	threads, err := filepath.Glob("/proc/self/task/*")
	if err != nil || len(threads) < 2 {
		t.Fatalf("threads: %q %v", threads, err)
	}
	for _, thread := range threads {
		slack, err := os.ReadFile(filepath.Join("/proc", filepath.Base(thread), "timerslack_ns"))
		if os.IsNotExist(err) || os.IsPermission(err) {
			continue // it has ended, or only a superuser may look
		}
		if err != nil || string(slack) != "1000000\n" {
			t.Errorf("thread %s: %q %v", filepath.Base(thread), slack, err)
		}
	}
}
