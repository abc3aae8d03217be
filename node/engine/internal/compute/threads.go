package compute

import (
	"runtime"

	"tandem/internal/platform"
	"tandem/node/internal/loadopts"
)

// DefaultThreads is the number of physical cores that this process may use: two
// threads of one core compute no faster than one, and a thread without a core
// makes all others wait for it. So does one on an efficiency core; those are left out.
func DefaultThreads() int {
	cores := platform.PerformanceCores()
	if cores < 1 {
		cores = runtime.NumCPU()
	}
	// GOMAXPROCS knows the quota of the control group.
	return max(1, min(cores, runtime.GOMAXPROCS(0), loadopts.ThreadsMax))
}
