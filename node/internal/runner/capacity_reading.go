package runner

import (
	"sync"
	"time"

	"tandem/node/engine"
)

// capacityTTL lets the offers of all models in a list share one reading, which opens a dozen files.
const capacityTTL = 100 * time.Millisecond

// capacityReading is the last engine.HostCapacity.
type capacityReading struct {
	mu    sync.Mutex
	bytes int64
	read  time.Time
}

func (c *capacityReading) recent() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.read) >= capacityTTL {
		c.bytes = engine.HostCapacity()
		c.read = time.Now()
	}
	return c.bytes
}
