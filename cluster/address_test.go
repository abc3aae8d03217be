package cluster

import (
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
)

func TestAddressesAsPeopleWriteThem(t *testing.T) {
	for _, tt := range []struct{ text, want, refused string }{
		{"192.0.2.1", "192.0.2.1:9495", ""},
		{"192.0.2.1:7", "192.0.2.1:7", ""},
		{" box.lan ", "box.lan:9495", ""},
		{"box.lan:7", "box.lan:7", ""},
		{"ip6-localhost", "ip6-localhost:9495", ""},
		{":7", ":7", ""},
		{"::1", "[::1]:9495", ""},
		{"[::1]", "[::1]:9495", ""},
		{"[::1]:7", "[::1]:7", ""},
		{"0:0:0:0:0:0:0:1", "[::1]:9495", ""},
		{"::ffff:127.0.0.1", "127.0.0.1:9495", ""},
		{"[::ffff:127.0.0.1]:7", "127.0.0.1:7", ""},
		{"fe80::1%lo", "[fe80::1%lo]:9495", ""},
		{"[fe80::1%lo]:7", "[fe80::1%lo]:7", ""},
		{"[::]", "[::]:9495", ""},
		{"::1:7946:1", "[::1:7946:1]:9495", ""},
		{"[[::1]]:7", "", "double brackets"},
		{"[::1", "", "closing bracket"},
		{"[::1]7", "", "after the bracket"},
		{"[::1]:", "", "no port after the colon"},
		{"[box]:7", "", "no IPv6 address in its brackets"},
		{"box:", "", "no port after the colon"},
		{"box:http", "", `the port "http"`},
		{"box:99999", "", `the port "99999"`},
		{"1:2:3", "", "not an IPv6 address"},
		{"http://box:7", "", "not host:port"},
		{"box/7", "", "not host:port"},
		{strings.Repeat("x", 254), "", "more than 253"},
	} {
		t.Run(tt.text, func(t *testing.T) {
			got, err := parseTarget("address to join", tt.text, DefaultPort)
			if tt.refused != "" {
				if _, ok := errors.AsType[*AddressError](err); !ok || !strings.Contains(err.Error(), tt.refused) {
					t.Fatalf("%v, %v; want a refusal with %q", got, err, tt.refused)
				}
				return
			}
			if err != nil || got.String() != tt.want {
				t.Fatalf("%v, %v; want %s", got, err, tt.want)
			}
			// What is shown can be pasted back.
			if again, err := parseTarget("address to join", got.String(), 1); err != nil || again != got {
				t.Errorf("%s became %s, %v", got, again, err)
			}
		})
	}
}

func FuzzParseTarget(f *testing.F) {
	for _, s := range []string{"[::1]:7", "::1", "box:7", "fe80::1%lo", "[[::1]]", "0::%]"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, err := parseTarget("address", s, DefaultPort)
		if err != nil {
			return
		}
		if again, err := parseTarget("address", got.String(), 1); err != nil || again != got {
			t.Fatalf("%q became %v, that %v, %v", s, got, again, err)
		}
	})
}

func addrs(list ...string) []netip.Addr {
	var out []netip.Addr
	for _, a := range list {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

func card(prefix string) localAddr {
	return localAddr{Prefix: netip.MustParsePrefix(prefix), Flags: net.FlagBroadcast}
}

func tunnel(prefix string) localAddr {
	return localAddr{Prefix: netip.MustParsePrefix(prefix), Flags: net.FlagPointToPoint}
}

func routed(a localAddr) localAddr {
	a.Default = true
	return a
}

var loopback = localAddr{Prefix: netip.MustParsePrefix("127.0.0.1/8"), Flags: net.FlagLoopback}

func TestTheAddressThatOthersAreTold(t *testing.T) {
	type list = []localAddr
	eth, eth6, wifi := card("192.168.1.10/24"), card("fd00::10/64"), card("192.168.2.10/24")
	docker, cable, tail := card("172.17.0.1/16"), card("10.0.0.2/24"), tunnel("100.64.0.10/32")
	for name, tt := range map[string]struct {
		local list
		join  string
		peers []netip.Addr
		only4 bool
		want  string
	}{
		"one card":           {local: list{loopback, eth6, card("fe80::10/64"), eth}, want: "192.168.1.10"},
		"bridges come first": {local: list{docker, card("192.168.122.1/24"), card("10.42.0.0/32"), loopback, eth}, want: "192.168.1.10"},
		"the default route decides between cards":  {local: list{cable, eth, routed(wifi)}, want: "192.168.2.10"},
		"the router is not the first address":      {local: list{cable, routed(card("192.168.1.1/24"))}, want: "192.168.1.1"},
		"the first address of a LAN with peers":    {local: list{docker, tail, card("10.1.0.1/24")}, peers: addrs("10.1.0.2"), want: "10.1.0.1"},
		"a VPN has the default route":              {local: list{routed(tail), eth}, want: "192.168.1.10"},
		"the other node is in the VPN":             {local: list{routed(eth), tail}, join: "100.64.0.10", want: "100.64.0.10"},
		"one of the others is in the VPN":          {local: list{routed(eth), tail}, join: "100.64.0.10", peers: addrs("192.168.1.11", "100.64.0.12"), want: "100.64.0.10"},
		"the other node is behind the second card": {local: list{routed(eth), wifi}, join: "192.168.2.10", want: "192.168.2.10"},
		"joined by cable to a node on the LAN":     {local: list{cable, routed(eth)}, join: "10.0.0.2", peers: addrs("192.168.1.11"), want: "192.168.1.10"},
		"the other node has joined by cable":       {local: list{cable, routed(eth)}, peers: addrs("10.0.0.3"), want: "192.168.1.10"},
		"the other node is on this machine":        {local: list{loopback, eth}, join: "127.0.0.1", want: "192.168.1.10"},
		"a VPN and nothing else":                   {local: list{loopback, docker, tail}, want: "100.64.0.10"},
		"docker and nothing else":                  {local: list{loopback, docker}, want: "172.17.0.1"},
		"adapters of Windows":                      {local: list{card("172.20.0.1/20"), card("192.168.80.1/24"), {Prefix: tail.Prefix, Default: true}, eth}, want: "192.168.1.10"},
		"IPv6 only":                                {local: list{loopback, card("fe80::1/64"), eth6}, want: "fd00::10"},
		"IPv6 only, bound to IPv4":                 {local: list{loopback, eth6}, only4: true, want: "127.0.0.1"},
		"the other node has IPv6 only":             {local: list{routed(eth), eth6}, join: "fd00::10", want: "fd00::10"},
		"nothing but itself":                       {local: list{loopback}, want: "127.0.0.1"},
		"nothing":                                  {},
	} {
		join, _ := netip.ParseAddr(tt.join)
		got, ok := surroundings{tt.local, tt.peers, tt.only4}.choose(join)
		if ok != (tt.want != "") || ok && got.String() != tt.want {
			t.Errorf("%s: %v, want %s", name, got, tt.want)
		}
	}
}
