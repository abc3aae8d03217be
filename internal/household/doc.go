// Package household runs whole nodes in virtual time, on an in-memory network, with the fake engine.
// Everything else is the product: node.New, gossip, QUIC, Raft, the planner, the prefix cache
// with its disk tier, and the HTTP API.
//
//	household.Run(t, func(t *testing.T, h *household.House) {
//		hub := h.Start(household.Spec{Name: "hub", Flags: "--model " + h.Tiny})
//		desk := h.Start(household.Spec{Name: "desk", Flags: "--sleep-after 10m"})
//		h.Settle()
//		desk.Kill()
//		hub.Chat("", body) // and the other methods of nodetest.Node
//	})
//
// Waiting costs little, so time.Sleep is the way to let time pass. Tests that call Run cannot be
// parallel.
//
// # Defaults
//
// A node has the defaults of the tandem command, and Spec.Flags names what a test changes. The
// exceptions are in baseFlags and probeSize, each with its reason.
//
// # Faults
//
// A Machine can be killed, frozen, unplugged, suspended and so on, and its data directory can be
// copied and restored (see Disk). Call those methods from one goroutine. They differ from real
// faults in these ways:
//
//   - The timers of a frozen or suspended node keep running. It sees the time as a network outage.
//   - A power cut keeps everything that was written, even if it was not synced.
//   - A full disk concerns model files and the automatic budgets, not Raft or the KV disk tier.
//   - A clock jump concerns what node.Config.WallClock dates.
//
// # Checks
//
// Run fails the test if a node does not stop in order, if an engine was misused, or if a goroutine
// is left. It then prints the timeline: the test's notes, the faults and the logs of all nodes.
//
// Virtual time passes only while every goroutine waits on a channel, a timer, a sync.WaitGroup or a
// sync.Cond. A goroutine that waits for a mutex stops it, and Run panics with the stacks. The remedy
// is not to hold that mutex across a wait, or package chanlock.
package household
