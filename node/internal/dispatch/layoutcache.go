package dispatch

import (
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/node/engine"
	"tandem/node/internal/reports"
)

const (
	// layoutTTL bounds how long a peer's new projector goes unnoticed: reports do not name it.
	layoutTTL = 5 * time.Minute
	// layoutItemsMax bounds the chunks and marker tokens of all cached layouts: a few MiB.
	layoutItemsMax = 1 << 16
)

// layoutSource is a peer's copy of a model. The variant changes with this node's projector.
type layoutSource struct {
	node                  member.ID
	name, digest, variant string
}

func sourceOf(node member.ID, m reports.Target) layoutSource {
	return layoutSource{node, m.Name, m.Digest, m.Variant()}
}

// layoutCache holds the image layouts that peers have sent, because each turn of a conversation
// repeats its images. The zero value is ready.
type layoutCache struct {
	mu      sync.Mutex
	sources map[layoutSource]*peerLayouts
	items   int // added since the cache was last emptied
}

type peerLayouts struct {
	projector string
	answered  time.Time
	bySize    map[[2]int]engine.ImageLayout
}

// get returns nil unless all sizes are cached. Callers must not modify the layouts.
func (c *layoutCache) get(source layoutSource, sizes [][2]int) *layoutResult {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.sources[source]
	if p == nil || time.Since(p.answered) >= layoutTTL {
		return nil
	}
	result := &layoutResult{Projector: p.projector}
	for _, size := range sizes {
		layout, ok := p.bySize[size]
		if !ok {
			return nil
		}
		result.Layouts = append(result.Layouts, layout)
	}
	return result
}

// put adds an answer with one layout for each size, unless one is invalid.
func (c *layoutCache) put(source layoutSource, sizes [][2]int, result layoutResult) {
	items := len(result.Projector)
	for _, layout := range result.Layouts {
		for _, chunk := range layout.Chunks {
			items += 1 + len(chunk.Tokens)
		}
		if items > layoutItemsMax || layout.Check() != nil {
			return
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.items += items; c.sources == nil || c.items > layoutItemsMax {
		c.sources, c.items = map[layoutSource]*peerLayouts{}, items
	}
	p := c.sources[source]
	if p == nil || p.projector != result.Projector || time.Since(p.answered) >= layoutTTL {
		p = &peerLayouts{result.Projector, time.Now(), map[[2]int]engine.ImageLayout{}}
		c.sources[source] = p
	}
	for i, size := range sizes {
		p.bySize[size] = result.Layouts[i]
	}
}
