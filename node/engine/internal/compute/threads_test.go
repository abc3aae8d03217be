package compute

import (
	"testing"

	"tandem/node/internal/loadopts"
)

func TestDefaultThreads(t *testing.T) {
	if n := DefaultThreads(); n < 1 || n > loadopts.ThreadsMax {
		t.Errorf("DefaultThreads() = %d", n)
	}
}
