package cluster

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"tandem/cluster/member"
)

// record is a resolver that gives every name the same addresses.
type record struct{ addrs atomic.Pointer[[]netip.Addr] }

func (r *record) set(hosts ...string) {
	var addrs []netip.Addr
	for _, h := range hosts {
		addrs = append(addrs, netip.MustParseAddr(h))
	}
	r.addrs.Store(&addrs)
}

func (r *record) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	if addrs := r.addrs.Load(); addrs != nil && len(*addrs) > 0 {
		return *addrs, nil
	}
	return nil, &net.DNSError{IsNotFound: true}
}

// The old address keeps answering, because the node is bound to all.
func TestAdvertisedNameIsFollowed(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for real timeouts")
	}
	t.Parallel()
	var name record
	name.set("127.0.0.2")
	n5 := run(t, 5)
	n2 := run(t, 2, joining(n5), bound("0.0.0.0:0"), func(cfg *Config) { cfg.Advertise, cfg.network.names = "nas.example", &name })
	all(t, 2, n5, n2)

	name.set()
	poke(n2.failed)
	n2.says(`the name "nas.example" is unknown`, "stays at 127.0.0.2")

	refused := "in/" + string(testID(2))
	n5.problems.set(refused, "its old address cannot be used")
	name.set("127.0.0.12")
	until(t, "n5 knows n2 at its new address", func() bool {
		m, _ := n5.Member(testID(2))
		at, _ := n5.GossipAddr(m.ID)
		return m.State == member.Alive && m.Peer[0] == "127.0.0.12:9496" && at == n2.Addr()
	})
	all(t, 2, n5, n2)
	until(t, "the refusal of the old address is no longer shown", func() bool { return len(n5.Problems()) == 0 })
}

func TestSuccessor(t *testing.T) {
	for _, tt := range []struct {
		addrs []string
		only4 bool
		want  string
	}{
		{[]string{"10.0.0.9", "10.0.0.1"}, true, "10.0.0.1"},
		{[]string{"10.0.0.9", "10.0.0.8"}, true, "10.0.0.9"},
		{[]string{"fd00::9", "100.64.0.9"}, false, "100.64.0.9"},
		{[]string{"fd00::9"}, false, "fd00::9"},
		{[]string{"fd00::9"}, true, ""},
		{[]string{"127.0.1.1", "0.0.0.0", "224.0.0.1", "fe80::1%eth0"}, false, ""},
	} {
		var addrs []netip.AddrPort
		for _, a := range tt.addrs {
			addrs = append(addrs, netip.AddrPortFrom(netip.MustParseAddr(a), 9495))
		}
		got, ok := successor(netip.MustParseAddrPort("10.0.0.1:9495"), addrs, func(a netip.Addr) bool { return a.Is4() || !tt.only4 })
		if ok != (tt.want != "") || ok && got.Addr().String() != tt.want {
			t.Errorf("%v: %v, %v; want %q", tt.addrs, got, ok, tt.want)
		}
	}
}

// Two pairs form while their name lists only themselves. They merge once it lists all four.
func TestJoinThroughANameOfAllNodes(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for real timeouts")
	}
	t.Parallel()
	host := func(n int) string { return fmt.Sprintf("127.0.41.%d", n) }
	first := run(t, 1, bound(host(1)+":0"))
	port := first.Addr().Port()
	var names [2]record
	names[0].set(host(1), host(2))
	names[1].set(host(3), host(4))
	nodes := []*node{first}
	for n := 2; n <= 4; n++ {
		nodes = append(nodes, run(t, n, bound(fmt.Sprintf("%s:%d", host(n), port)), func(cfg *Config) {
			cfg.Join, cfg.network.names = []string{fmt.Sprintf("peers.example:%d", port)}, &names[(n-1)/2]
		}))
	}
	all(t, 2, nodes...)
	names[0].set(host(1), host(2), host(3), host(4))
	all(t, 4, nodes...)
}

func TestAdvertisePort(t *testing.T) {
	for _, advertise := range []string{"", "127.0.0.2"} {
		n := run(t, 2, func(cfg *Config) { cfg.Advertise, cfg.AdvertisePort = advertise, 19495 })
		if got := n.Addr().String(); got != "127.0.0.2:19495" {
			t.Errorf("Advertise %q: %s", advertise, got)
		}
	}
}

func TestAdvertisedAddressAsOwnersWriteIt(t *testing.T) {
	eth0 := card("192.168.1.11/24")
	eth0.Interface = "eth0"
	around := func() surroundings { return surroundings{local: []localAddr{loopback, eth0}} }
	for given, want := range map[string]string{
		"192.168.1.11:9494":  "192.168.1.11:9495",
		"192.168.1.11:19495": "192.168.1.11:19495",
		"192.168.1.1:9494":   "192.168.1.1:9494", // a router may forward it
		"eth0":               "is a network interface; give its address, 192.168.1.11,",
		"eth1":               `the name "eth1"`,
	} {
		at, err := advertised(t.Context(), noNames{}, given, netip.MustParseAddrPort("0.0.0.0:9495"), nil, around)
		if got := fmt.Sprint(at, err); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %s", given, got, want)
		}
	}
	if got := reachRemedy(netip.MustParseAddrPort("192.168.1.1:9494")); !strings.Contains(got, "without the port") {
		t.Errorf("the remedy for the API's port is %q", got)
	}
}

type noNames struct{}

func (noNames) LookupNetIP(context.Context, string, string) ([]netip.Addr, error) {
	return nil, &net.DNSError{IsNotFound: true}
}
