//go:build !darwin

package compute

import "os"

// performanceCores is 0 where the system does not report them.
func performanceCores() int { return physicalCores(os.DirFS("/")) }
