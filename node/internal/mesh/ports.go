package mesh

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/config"
	"tandem/xfer"
)

// unreachableAfter is longer than gossip takes to notice a crash, which also closes the peer port.
const unreachableAfter = 8 * time.Second

// remapped returns the address that a flag is bound to, or ":PORT" of --advertise-port, which
// stands for that port of the advertised host. No remapping reaches an API on loopback.
func remapped(c config.Config, flag, bound string) string {
	port := config.AdvertisedPort(c, flag)
	if port == 0 || flag == "listen" && config.IsLoopback(bound) {
		return bound
	}
	return fmt.Sprintf(":%d", port)
}

// hasOneAddress reports whether the owner has tied the node to an address, or a NAT remaps its port.
func hasOneAddress(c config.Config) bool {
	host, _, _ := net.SplitHostPort(c.Peer)
	everywhere := host == "" || net.ParseIP(host).IsUnspecified()
	return !everywhere || c.Advertise != "" || config.AdvertisedPort(c, "peer") != 0
}

// LinkProblems names the members that gossip reaches, but whose peer port this node does not.
func (ms *Mesh) LinkProblems() (problems []string) {
	for _, link := range ms.Link.Peers() {
		m, _ := ms.Gossip.Member(link.ID)
		if text := linkProblem(m, link, time.Now()); text != "" {
			problems = append(problems, text)
		}
	}
	return problems
}

func linkProblem(m member.Member, link xfer.PeerStatus, now time.Time) string {
	if link.Unreachable == nil || !m.Serves() || min(now.Sub(link.UnreachableSince), now.Sub(m.Since)) < unreachableAfter {
		return ""
	}
	cause := "no response"
	if refused, ok := errors.AsType[*xfer.RefusedError](link.Unreachable); ok {
		cause = refused.Text
	} else if errno, ok := errors.AsType[syscall.Errno](link.Unreachable); ok {
		cause = errno.Error()
	}
	effect := "it gets no requests from here"
	if link.Transport != "" {
		effect = "no KV can be fetched from it over the network"
	}
	return fmt.Sprintf("the peer port of %s, %s, cannot be reached from this node (%s), so %s; check its --peer, open the port for TCP and UDP, "+
		"and publish it under the same number or start %[1]s with --advertise-port peer=PORT", m.Name, strings.Join(m.Peer, ", "), cause, effect)
}
