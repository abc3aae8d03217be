package node_test

import (
	"testing"
	"testing/synctest"
	"time"

	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// The first request after readiness fills the prefix cache, and a request that loads the
// model hits it.
func TestPrefixCacheFromFirstRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startVirtual(t, enginetest.Options{TokenTime: 200 * time.Microsecond}, nil)
		first, _ := ask(t, n, essay(300, ""), 200)
		stored(n, first.Usage.PromptTokens/64)
		for range 3 {
			if status, _, body := n.Post("/api/generate", `{"model":"`+nodetest.Model+`","keep_alive":0}`); status != 200 {
				t.Fatalf("unload: %d %s", status, body)
			}
			n.Until("the model is unloaded", func(s node.Status) bool { return len(s.Models) == 0 })
			again, _ := ask(t, n, essay(300, ""), 200)
			if again.Usage.Details.Cached < again.Usage.PromptTokens-64 {
				t.Errorf("usage after a reload: %+v", again.Usage)
			}
		}
	})
}
