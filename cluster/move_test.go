package cluster

import (
	"net/netip"
	"sync/atomic"
	"testing"

	"tandem/cluster/member"
)

// TestAddressChanges: a node that starts before its machine has an address, and one whose
// address changes, is told to the others under the new one.
func TestAddressChanges(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for real timeouts")
	}
	t.Parallel()
	var c cuts
	var lan atomic.Pointer[netip.Addr]
	n5 := run(t, 5, c.of(5))
	n6 := run(t, 6, c.of(6), joining(n5))
	n2 := run(t, 2, c.of(2), joining(n5), bound("0.0.0.0:0"), func(cfg *Config) {
		cfg.network.localAddrs = func() []localAddr {
			all := []localAddr{loopback}
			if a := lan.Load(); a != nil {
				all = append(all, card(a.String()+"/24"))
			}
			return all
		}
	})
	all(t, 3, n5, n6, n2)
	for _, next := range []string{"127.0.0.2", "127.0.0.12"} {
		old, now := n2.Addr().Addr(), netip.MustParseAddr(next)
		c.set(func(_ string, _, to netip.Addr) bool { return to == old })
		lan.Store(&now)
		took := until(t, "the others know n2 at "+next, func() bool {
			for _, n := range []*node{n5, n6} {
				if at, _ := n.GossipAddr(testID(2)); at.Addr() != now || n.state(testID(2)) != member.Alive {
					return false
				}
			}
			return true
		})
		all(t, 3, n5, n6, n2)
		t.Logf("at %s after %v", next, took)
		if m, _ := n5.Member(testID(2)); len(m.Peer) != 1 || m.Peer[0] != next+":9496" {
			t.Errorf("the link of n2 is said to be at %q", m.Peer)
		}
	}
}

// TestAddressComesBack: a node that has only its VPN for a while goes back to its network,
// though it still answers in the VPN.
func TestAddressComesBack(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for real timeouts")
	}
	t.Parallel()
	lan, vpn := netip.MustParseAddr("127.0.0.2"), netip.MustParseAddr("127.0.0.12")
	var c cuts
	var unplugged atomic.Bool
	n5 := run(t, 5, c.of(5))
	n2 := run(t, 2, c.of(2), joining(n5), bound("0.0.0.0:0"), func(cfg *Config) {
		cfg.network.localAddrs = func() []localAddr {
			if unplugged.Load() {
				return []localAddr{tunnel(vpn.String() + "/32")}
			}
			return []localAddr{routed(card(lan.String() + "/24")), tunnel(vpn.String() + "/32")}
		}
	})
	all(t, 2, n5, n2)
	for _, at := range []netip.Addr{vpn, lan} {
		unplugged.Store(at == vpn)
		c.set(func(_ string, _, to netip.Addr) bool { return at == vpn && to == lan })
		until(t, "n5 knows n2 at "+at.String(), func() bool {
			now, _ := n5.GossipAddr(testID(2))
			return now.Addr() == at && n5.state(testID(2)) == member.Alive
		})
		all(t, 2, n5, n2)
	}
}

func TestLost(t *testing.T) {
	addr := netip.MustParseAddr
	lo, docker, lan, vpn := loopback, card("172.17.0.1/16"), routed(card("192.168.1.7/24")), tunnel("10.8.0.2/24")
	lan6, cable := routed(card("fd00::7/64")), card("10.0.0.2/24")
	for name, tt := range map[string]struct {
		known     string
		ifaces    []localAddr
		makeshift bool
		want      bool
	}{
		"it is there":                       {"192.168.1.7", []localAddr{lo, docker, lan}, false, false},
		"another one took its place":        {"192.168.1.6", []localAddr{lo, docker, lan}, false, true},
		"a cable was there before DHCP":     {"10.0.0.2", []localAddr{cable, lan}, true, true},
		"no network yet":                    {"127.0.0.1", []localAddr{lo}, false, false},
		"the network came":                  {"127.0.0.1", []localAddr{lo, lan}, false, true},
		"containers only, then the network": {"172.17.0.1", []localAddr{lo, docker, lan}, false, true},
		"a VPN is good enough":              {"10.8.0.2", []localAddr{lo, lan, vpn}, false, false},
		"nothing is left":                   {"192.168.1.7", nil, false, false},
		"a VPN, while there was no network": {"10.8.0.2", []localAddr{lo, lan, vpn}, true, true},
		"there is still none":               {"10.8.0.2", []localAddr{lo, docker, vpn}, true, false},
		"the network is back already":       {"192.168.1.7", []localAddr{lo, lan, vpn}, true, false},
		"IPv6 was chosen":                   {"fd00::7", []localAddr{lo, lan6, lan}, false, false},
		"IPv6 was there before DHCP":        {"fd00::7", []localAddr{lo, lan6, lan}, true, true},
	} {
		if got := (surroundings{local: tt.ifaces, only4: !addr(tt.known).Is6()}).lost(addr(tt.known), tt.makeshift); got != tt.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestANodeReturnsToTheLAN(t *testing.T) {
	lan := routed(card("192.168.1.7/24"))
	for _, early := range []localAddr{tunnel("10.8.0.2/24"), routed(tunnel("100.64.0.2/32")), card("10.0.0.2/24"), card("172.17.0.1/16")} {
		for _, peers := range [][]netip.Addr{nil, addrs("192.168.1.8"), {early.Addr().Next()}} {
			makeshift := surroundings{local: []localAddr{early}, peers: peers}.incomplete()
			later := surroundings{local: []localAddr{early, lan}, peers: peers}
			if to, _ := later.choose(netip.Addr{}); !later.lost(early.Addr(), makeshift) || to != lan.Addr() || later.lost(to, true) {
				t.Errorf("a node that started at %v with the peers %v does not settle on the LAN", early.Prefix, peers)
			}
		}
	}
	joinedByCable := surroundings{local: []localAddr{card("10.0.0.2/24"), lan}, peers: addrs("192.168.1.8")}
	if !joinedByCable.lost(netip.MustParseAddr("10.0.0.2"), false) {
		t.Error("a node stays on the cable, where a third machine cannot reach it")
	}
}
