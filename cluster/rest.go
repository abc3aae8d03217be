package cluster

import (
	"time"

	"github.com/hashicorp/memberlist"

	"tandem/cluster/member"
)

// restPaces is the interval of probes, in paces, while the cluster rests.
const restPaces = 2

// probePacer slows the probes of one memberlist at rest. memberlist cannot change its
// interval while it runs, so its probing goroutine waits here after each successful probe.
// A failed probe does not wait, and neither do gossip and responses to other nodes' probes.
type probePacer struct {
	c     *Cluster
	tick  *time.Ticker // starts with memberlist's tickers, so that all fire in one wake-up
	ended <-chan struct{}
}

var _ memberlist.PingDelegate = probePacer{}

// NotifyPingComplete records that UDP works in both directions, and delays the next probe at rest.
func (p probePacer) NotifyPingComplete(n *memberlist.Node, _ time.Duration, _ []byte) {
	p.c.udp.heard(member.ID(n.Name))
	s := p.c.cfg.Activity.State()
	if !s.Resting {
		return
	}
	select {
	case <-p.tick.C:
	case <-s.Changed:
	case <-p.ended:
	}
}

// AckPayload implements memberlist.PingDelegate.
func (probePacer) AckPayload() []byte { return nil }
