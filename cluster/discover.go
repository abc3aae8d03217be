package cluster

import (
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/mdns"

	"tandem/internal/platform"
)

// Limits of discovery by mDNS.
const (
	mdnsService = "_tandem._tcp"
	mdnsWithin  = time.Second
	foundMax    = 32 // nodes in one search
)

// announcer answers to nodes that look for others.
type announcer struct{ server *mdns.Server }

func (a *announcer) close() { _ = a.server.Shutdown() }

// multicastInterface is the card with an address; nil leaves the choice to the system.
func multicastInterface(addr netip.Addr) *net.Interface {
	if platform.MulticastFollowsRoutes {
		return nil
	}
	for _, a := range localAddrs() {
		if a.Addr() == addr && a.rank(nil) <= rankOther {
			card, _ := net.InterfaceByName(a.Interface) // nil if it has just gone
			return card
		}
	}
	return nil
}

// announce lets others find this node. Who looks for others by mDNS is told why it cannot.
func (c *Cluster) announce() *announcer {
	known := c.transport.known()
	if !c.auto && (!c.cfg.Announce || known.Addr().IsLoopback()) {
		return nil
	}
	if known.Addr().IsLoopback() {
		c.problems.set("mdns", fmt.Sprintf("this node cannot be found by mDNS: its gossip address, %s, is loopback; bind --gossip to a network address", known))
		return nil
	}
	// The host is named after the id: names of people's machines need not be unique.
	zone, err := mdns.NewMDNSService(string(c.cfg.Self.ID), mdnsService, "", "tandem-"+c.cfg.Self.ID.Short()+".local.", int(known.Port()),
		[]net.IP{known.Addr().AsSlice()}, []string{"key=" + c.cfg.Identity.ClusterKeyID(), nameField(c.cfg.Self.Name)})
	if err == nil {
		var server *mdns.Server
		if server, err = mdns.NewServer(&mdns.Config{Zone: zone, Iface: multicastInterface(known.Addr()), Logger: log.New(io.Discard, "", 0)}); err == nil {
			return &announcer{server}
		}
	}
	if c.auto {
		c.problems.set("mdns", fmt.Sprintf("this node cannot be found by mDNS: %v; others need its address, %s", err, known))
	}
	return nil
}

// discover looks for other nodes on the network and returns their gossip addresses: of
// those with this node's secret, and of others.
func (jn *joiner) discover(ctx context.Context) (ours, others []string) {
	c := jn.cluster
	own := c.transport.known().Addr()
	if !c.auto && own.IsLoopback() {
		return nil, nil // nobody that is found could reach this node
	}
	entries, err := searchMDNS(ctx, own)
	if err != nil && !c.auto {
		return nil, nil
	}
	if err != nil {
		c.problems.set("no search", fmt.Sprintf("mDNS discovery is unavailable: %v; give the address of another node with --join", err))
		return nil, nil
	}
	c.problems.clear("no search")
	for range len(entries) {
		e := <-entries
		at, ok := serviceAddr(e)
		if !ok || slices.Contains(ours, at) || slices.Contains(others, at) {
			continue
		}
		if slices.Contains(e.InfoFields, "key="+c.cfg.Identity.ClusterKeyID()) {
			ours = append(ours, at)
		} else {
			others = append(others, at)
		}
	}
	return ours, others
}

// searchMDNS asks the network of an own address for nodes. The channel holds all answers.
func searchMDNS(ctx context.Context, own netip.Addr) (<-chan *mdns.ServiceEntry, error) {
	entries := make(chan *mdns.ServiceEntry, foundMax)
	ask := mdns.QueryParam{Service: mdnsService, Domain: "local", Timeout: mdnsWithin, Entries: entries, Interface: multicastInterface(own), Logger: log.New(io.Discard, "", 0)}
	err := mdns.QueryContext(ctx, &ask)
	if err != nil { // at once: this machine has not both families, most often no IPv6
		ask.DisableIPv6 = true
		err = mdns.QueryContext(ctx, &ask)
	}
	if err != nil {
		ask.DisableIPv4, ask.DisableIPv6 = true, false
		err = mdns.QueryContext(ctx, &ask)
	}
	return entries, err
}

// nameField is the TXT field by which a machine's name is found: desk, Desk and desk.local are the same.
func nameField(name string) string {
	host, _, _ := strings.Cut(name, ".")
	return "name=" + strings.ToLower(host)
}

// findByName returns the gossip addresses of the nodes with a name, for homes whose router has no DNS
// entries. Like DNS it proves nothing: the handshake does that.
func (jn *joiner) findByName(ctx context.Context, name string) (addrs []netip.AddrPort) {
	own := jn.cluster.transport.known().Addr()
	hasDomain := strings.Contains(strings.TrimSuffix(name, ".local"), ".")
	if !jn.cluster.cfg.Announce || own.IsLoopback() || hasDomain {
		return nil
	}
	entries, _ := searchMDNS(ctx, own) // the caller reports the failed look-up
	for range len(entries) {
		e := <-entries
		if text, ok := serviceAddr(e); ok && slices.Contains(e.InfoFields, nameField(name)) {
			addrs = append(addrs, netip.MustParseAddrPort(text))
		}
	}
	slices.SortFunc(addrs, netip.AddrPort.Compare)
	addrs = slices.Compact(addrs)
	return addrs[:min(len(addrs), resolvedMax)]
}

// serviceAddr is the gossip address in an answer.
func serviceAddr(e *mdns.ServiceEntry) (string, bool) {
	ip := e.AddrV4
	if ip == nil && e.AddrV6IPAddr != nil {
		ip = e.AddrV6IPAddr.IP
	}
	addr, ok := netip.AddrFromSlice(ip)
	addr = addr.Unmap()
	if !ok || e.Port <= 0 || e.Port > 65535 || addr.IsUnspecified() || addr.IsLoopback() {
		return "", false
	}
	return netip.AddrPortFrom(addr, uint16(e.Port)).String(), true
}
