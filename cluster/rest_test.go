package cluster

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/internal/activity"
	"tandem/internal/sockets/memnet"
)

type countedPackets struct {
	net.PacketConn
	sent *atomic.Int64
}

func (p countedPackets) WriteTo(b []byte, to net.Addr) (int, error) {
	p.sent.Add(1)
	return p.PacketConn.WriteTo(b, to)
}

// restingNodes starts a cluster in virtual time and lets it come to rest. sent counts its UDP packets.
func restingNodes(t *testing.T, count int) (nodes []*node, work *activity.Monitor, sent *atomic.Int64) {
	t.Cleanup(func() { time.Sleep(patience) }) // memberlist's goroutines end by timeouts
	var lan memnet.Network
	work, sent = activity.New(), new(atomic.Int64)
	for n := 1; n <= count; n++ {
		host := lan.AddHost(netip.AddrFrom4([4]byte{127, 0, 0, byte(n)}), memnet.Link{})
		nodes = append(nodes, run(t, n, joining(nodes[:min(1, len(nodes))]...), func(c *Config) {
			c.Network, c.Pace, c.Activity = host.NewProcess(), DefaultPace, work
			c.network.packets = func(p net.PacketConn) net.PacketConn { return countedPackets{p, sent} }
		}))
	}
	all(t, count, nodes...)
	time.Sleep(time.Minute)
	return nodes, work, sent
}

func TestRestHalvesTheProbes(t *testing.T) {
	for _, count := range []int{4, 12} { // memberlist skips some probes in smaller clusters
		synctest.Test(t, func(t *testing.T) {
			_, work, sent := restingNodes(t, count)
			probesPerSecond := func() float64 {
				before := sent.Load()
				time.Sleep(time.Minute)
				return float64(sent.Load()-before) / 2 / 60 / float64(count) // a ping and its response
			}
			if got := probesPerSecond(); got < 0.95 || got > 1.05 {
				t.Errorf("%d nodes at rest: %.2f probes per second and node, want 1", count, got)
			}
			defer work.Hold()()
			if got := probesPerSecond(); got < 1.95 || got > 2.05 {
				t.Errorf("%d nodes with work: %.2f probes per second and node, want 2", count, got)
			}
		})
	}
}

func TestCrashIsSeenAtRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _, _ := restingNodes(t, 3)
		nodes[2].kill()
		took := until(t, "both see the failure", func() bool {
			return nodes[0].state(testID(3)) == member.Failed && nodes[1].state(testID(3)) == member.Failed
		})
		if took > 14*DefaultPace {
			t.Errorf("seen after %v, want at most 14 paces", took)
		}
	})
}

// memberlist chooses at random between stopping and a probe that is due. Ping stands in for that probe.
func TestSuspendedGossipSendsNoProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes, _, _ := restingNodes(t, 2)
		nodes[1].Suspend(context.Background())
		_, err := nodes[1].list().Ping(string(testID(1)), net.UDPAddrFromAddrPort(nodes[0].Addr()))
		if !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v, want %v", err, net.ErrClosed)
		}
	})
}
