package loading

import (
	"strconv"

	"tandem/node/engine"
)

const (
	// offloadVariable is read once by each GPU backend of ggml, when it is loaded.
	offloadVariable     = "GGML_OP_OFFLOAD_MIN_BATCH"
	offloadBatchDefault = 32
	// Up to tokensPerExpert, a CPU takes no longer to compute an expert than to read it. A copy to
	// the GPU reads it too, and over a slower link.
	tokensPerExpert = 4
)

// OffloadBatch is the least batch for which ggml copies weights in host memory to a GPU, in a
// process with this environment.
func OffloadBatch(getenv func(string) string) int {
	if n, err := strconv.Atoi(getenv(offloadVariable)); err == nil && n > 0 {
		return n
	}
	return offloadBatchDefault
}

// OffloadEnv raises OffloadBatch for the process of a model with experts on the CPU, unless the owner
// has set it. Example: with 8 of 256 experts for each token, batches are copied from 128 tokens on.
func OffloadEnv(o engine.LoadOptions, getenv func(string) string) []string {
	if o.CPUExperts == 0 || o.ExpertCacheBytes > 0 || o.ExpertsRead <= 0 || getenv(offloadVariable) != "" {
		return nil
	}
	batch := min(int(tokensPerExpert/o.ExpertsRead+0.5), o.MicroBatch/4)
	if batch <= offloadBatchDefault {
		return nil
	}
	return []string{offloadVariable + "=" + strconv.Itoa(batch)}
}
