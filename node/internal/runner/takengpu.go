package runner

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

// ErrGPUTaken refuses a move to a GPU whose memory is in use.
var ErrGPUTaken = errors.New("the GPU's memory is in use")

// gpuChecks has the latest look at the GPUs for each digest, whoever asked for it. A look counts for
// reviewIntervalMax, because each may start a process.
type gpuChecks struct {
	mu     sync.Mutex
	latest map[string]gpuCheck
}

type gpuCheck struct {
	taken bool
	at    time.Time
}

func (c *gpuChecks) current() map[string]gpuCheck {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.latest, func(_ string, check gpuCheck) bool { return time.Since(check.at) >= reviewIntervalMax })
	return maps.Clone(c.latest)
}

func (rn *Runner) recordGPUCheck(m models.Model, taken bool) {
	c := &rn.gpuChecks
	c.mu.Lock()
	if c.latest == nil {
		c.latest = map[string]gpuCheck{}
	}
	c.latest[m.Digest] = gpuCheck{taken, time.Now()}
	c.mu.Unlock()
	rn.reportChanged()
}

// GPUTaken lists the digests for which a recent check has failed. The planner and the routers read it
// in this node's report.
func (rn *Runner) GPUTaken() (digests []string) {
	for digest, check := range rn.gpuChecks.current() {
		if check.taken {
			digests = append(digests, digest)
		}
	}
	slices.Sort(digests)
	return digests
}

// CheckGPU returns ErrGPUTaken if other programs, such as a game, leave a model too little GPU memory.
// It reads free memory, which is too slow for requests to a loaded model.
func (rn *Runner) CheckGPU(m models.Model) error {
	r := rn.Layouts.requestMinimal(m, GenerateSpec(m))
	if len(layout.UsableGPUs(r.Devices)) == 0 {
		return nil
	}
	foreign := -unusedCharge(rn.Drivers.QueryDevicesFor(m), rn.Pool.Residents())
	if foreign > 0 { // the pool evicts nothing for that memory
		r = without(r, engine.Memory{Device: rn.stayingOnGPUs(m)})
	}
	beside, err := engine.PlanLayout(without(r, engine.Memory{Device: max(0, foreign)}))
	taken := err != nil || cramped(r, beside)
	rn.recordGPUCheck(m, taken)
	if taken {
		return ErrGPUTaken
	}
	return nil
}

// stayingOnGPUs is the GPU memory of the other residents that a load of a model would not evict.
func (rn *Runner) stayingOnGPUs(m models.Model) (bytes int64) {
	for _, r := range rn.otherResidents(GenerateSpec(m)) {
		bytes += r.Memory.Device
	}
	if !rn.IsLoaded(m.Name) {
		victims, _ := rn.Pool.Victims(rn.Layouts.LocalOffer(m).Memory, rn.Pool.Capacity())
		for _, r := range victims {
			bytes -= r.Memory.Device
		}
	}
	return max(0, bytes)
}

// RenewGPUCheck is CheckGPU, unless the last one still counts.
func (rn *Runner) RenewGPUCheck(m models.Model) {
	if _, counts := rn.gpuChecks.current()[m.Digest]; !counts {
		_ = rn.CheckGPU(m) // GPUTaken has the result
	}
}
