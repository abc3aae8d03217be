package node_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
)

// Each turn follows the previous one at once, as those of agents do. The responses differ in
// length, so they end at all points between two load reports. Every other conversation enters
// through a load balancer, once most of its prompt is cached.
func TestAConversationStaysOnItsIdleNode(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		fixedRates := enginetest.Options{StepTime: 12 * time.Millisecond, TokenTime: 2 * time.Millisecond}
		nodes := h.StartCluster(3, household.Spec{Flags: "--model " + h.Tiny, Engine: fixedRates})
		for _, n := range nodes {
			n.Until("its rates are measured", func(s node.Status) bool { return s.Models[0].Rates.Measured != nil })
		}
		<-time.After(time.Second)
		for talk := range 4 {
			var said nodetest.Conversation
			var home string
			for turn := range 8 {
				said = said.Add("user", fmt.Sprint(talk, turn, strings.Repeat(" river", 23)))
				entry := nodes[0]
				if balanced := talk%2 == 1 && turn >= 2; balanced {
					entry = nodes[turn%len(nodes)]
					<-time.After(2 * time.Millisecond) // the way to the client and back
				}
				status, header, data := entry.Post("/v1/chat/completions", said.Body(nodetest.Model, fmt.Sprintf(`,"ignore_eos":true,"max_tokens":%d`, 8+3*turn+talk)))
				var reply struct {
					Choices []struct{ Message struct{ Content string } }
				}
				if err := json.Unmarshal([]byte(data), &reply); err != nil || status != http.StatusOK {
					t.Fatalf("%d %s", status, data)
				}
				said = said.Add("assistant", reply.Choices[0].Message.Content)
				at := header.Get("X-Tandem-Node")
				if turn > 0 && at != home {
					t.Errorf("turn %d of conversation %d left %s: %s", turn, talk, home, header.Get("X-Tandem-Reason"))
				}
				home = at
			}
		}
	})
}
