package node_test

import (
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node/engine/enginetest"
)

// A prompt that one node has cached hits the cache through the other node, right after both
// have restarted and after the holder has unloaded the model.
func TestPlacementFindsCacheOfIdleNodes(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		spec := tinySpec(h, enginetest.Options{TokenTime: 100 * time.Microsecond}, "")
		turn := func(n *household.Machine, topic string, cached int) {
			t.Helper()
			a, head := ask(t, n, chat(strings.Repeat(topic, 900), `,"max_tokens":2`), 200)
			if a.Usage.Details.Cached < cached {
				t.Errorf("%s: %d tokens cached, want %d: %s", topic, a.Usage.Details.Cached, cached, head.Get("X-Tandem-Reason"))
			}
		}
		holder := h.Start(spec)
		for _, topic := range []string{"a", "b", "c"} {
			turn(holder, topic, 0)
		}
		holder.Restart()
		other := h.Start(spec)
		turn(other, "a", 896)
		holder.Shutdown()
		other.Shutdown()

		startAgain(other)
		holder.Spec.Flags += " --join " + other.GossipAddr()
		startAgain(holder)
		turn(other, "b", 896)

		wantResponse(t, holder, "/api/generate", `{"model":"tiny","keep_alive":0}`, 200, "unload")
		turn(other, "c", 896)
	})
}
