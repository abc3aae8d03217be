package runner

import (
	"sync"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/layout"
	"tandem/node/models"
)

const (
	// ramTierHold is how long after a long request the RAM tier keeps the size for it.
	ramTierHold = 20 * time.Minute
	// ramTierLimit bounds the address space that the tier reserves.
	ramTierLimit = 64 << 30
)

// ramTier lets an automatic --kv-ram follow the longest conversation on a GPU, which would otherwise
// wait for the disk at each restore.
type ramTier struct {
	mu     sync.Mutex
	wanted int64 // bytes
	asked  time.Time
}

// ramTierMax is 0 where reserved memory is taken at once: RDMA pins it.
func (rn *Runner) ramTierMax() int64 {
	pinned := rn.env.Config.RDMA == "auto" || rn.env.Config.RDMA == "require"
	if pinned || !overcommits() || engine.GPUCapacity(rn.Drivers.Devices()) == 0 {
		return 0
	}
	return min(rn.Layouts.hostMemory()/2, ramTierLimit)
}

// growRAMTier makes room for a conversation of so many tokens, and a quarter more for checkpoints
// and other requests.
func (rn *Runner) growRAMTier(m models.Model, loaded *Model, tokens int) {
	if rn.env.KVRAMMax == 0 || loaded.layout.Memory.Device == 0 || m.Info.IsEmbedding {
		return
	}
	shape := loaded.layout.Shape
	shape.Context = min(shape.Context, tokens)
	bytes := layout.PrefixBytes(rn.Layouts.plannedFile(m).geometry, shape) / 4 * 5
	t := &rn.ramTier
	t.mu.Lock()
	if bytes >= t.wanted || time.Since(t.asked) >= ramTierHold {
		t.wanted = bytes
		t.asked = time.Now()
	}
	t.mu.Unlock()
	rn.resizeRAMTier()
}

// resizeRAMTier keeps the tier within half of the memory that the models leave.
func (rn *Runner) resizeRAMTier() {
	if rn.env.KVRAMMax == 0 || rn.cache == nil {
		return
	}
	t := &rn.ramTier
	t.mu.Lock()
	defer t.mu.Unlock()
	var bytes int64
	if t.wanted > rn.env.Config.KVRAM && time.Since(t.asked) < ramTierHold {
		bytes = min(t.wanted, (rn.Pool.Available(engine.Spec{})+rn.Layouts.cachedBytes())/2)
	}
	rn.cache.Store.Resize(bytes)
}
