package dispatch

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/engine"
)

func TestLayoutCacheForgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c layoutCache
		put := func(width, rows int, projector string) {
			layout := engine.ImageLayout{Chunks: []engine.ImageChunk{{Rows: rows, Positions: rows}}}
			c.put(layoutSource{}, [][2]int{{width, 1}}, layoutResult{Layouts: []engine.ImageLayout{layout}, Projector: projector})
		}
		has := func(width int) bool { return c.get(layoutSource{}, [][2]int{{width, 1}}) != nil }
		put(1, 4, "old")
		put(2, 4, "new")
		put(3, -4, "new")
		if has(1) || !has(2) || has(3) {
			t.Errorf("old projector: %v, new one: %v, invalid layout: %v", has(1), has(2), has(3))
		}
		if time.Sleep(layoutTTL); has(2) {
			t.Error("a layout does not expire")
		}
		for width := range layoutItemsMax + 1 {
			put(width, 4, "new")
		}
		if has(0) || !has(layoutItemsMax) {
			t.Error("a full cache does not make room")
		}
	})
}
