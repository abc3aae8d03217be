package netpath

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"testing"

	"tandem/internal/sockets"
)

// machine parses "NAME=PREFIX,PREFIX ...".
func machine(text string) (local []sockets.Interface) {
	for field := range strings.FieldsSeq(text) {
		name, prefixes, _ := strings.Cut(field, "=")
		i := sockets.Interface{Name: name, Flags: net.FlagRunning}
		if name == "lo" {
			i.Flags = net.FlagLoopback
		}
		for p := range strings.SplitSeq(prefixes, ",") {
			i.Addrs = append(i.Addrs, netip.MustParsePrefix(p))
		}
		local = append(local, i)
	}
	return local
}

func TestCandidates(t *testing.T) {
	local := machine("lo=127.0.0.1/8 eth0=192.168.1.10/24,fd00::10/64 eth1=10.0.0.1/24 docker0=172.17.0.1/16 tb0=169.254.3.4/16 eth2=fd01::1/64,fe80::1/64")
	for peer, want := range map[string]string{
		"lo=127.0.0.1/8 eth0=192.168.1.11/24,fd00::11/64": "[]",
		"eth0=192.168.1.11/24 eth1=10.0.0.2/24":           "[10.0.0.2:9496]",
		"wlan0=192.168.1.12/24":                           "[192.168.1.12:9496]",
		"docker0=172.17.0.1/16 br0=172.18.0.1/16":         "[]",
		"tb0=169.254.9.9/16":                              "[169.254.9.9:9496]",
		"eth2=fd01::2/64,fe80::2/64":                      "[[fd01::2]:9496]",
		"odd=127.0.0.2/8,203.0.113.5/24":                  "[]",
		"many=10.0.0.2/24,10.0.0.2/24,10.0.0.3/24,10.0.0.4/24,10.0.0.5/24,10.0.0.6/24": "[10.0.0.2:9496 10.0.0.3:9496 10.0.0.4:9496 10.0.0.5:9496]",
	} {
		if got := fmt.Sprint(candidates(local, reported(machine(peer)), netip.MustParseAddrPort("192.168.1.11:9496"))); got != want {
			t.Errorf("%s: %s, want %s", peer, got, want)
		}
	}
}

func TestTheChoiceIsUpFastAndStable(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		p := &peer{primary: path{up: true, rates: [2]float64{random.Float64()}}}
		best := p.primary.rate()
		for range random.IntN(candidatesMax + 1) {
			c := &path{up: random.IntN(3) > 0, rates: [2]float64{random.Float64(), random.Float64()}, weight: []float64{sharedWeight, separateWeight}[random.IntN(2)]}
			p.candidates = append(p.candidates, c)
			p.chosen = c
			if c.up {
				best = max(best, c.rate())
			}
		}
		p.chosen = p.fastest((*path).rate)
		if used := p.used(); !used.up || used.rate() < 0.66*best || p.fastest((*path).rate) != p.chosen {
			t.Fatalf("it uses %+v, and the best rate is %v", used, best)
		}
	}
}

func TestInWords(t *testing.T) {
	all := []Status{{Network: "the LAN", Goodput: 110e6}, {Network: "a cable", Goodput: 1.1e9, Used: true}, {Network: "Wi-Fi", Goodput: 1e6, Problem: "timeout"}}
	if got, want := InWords("a cable", all), "a cable (8.8 Gbit/s), not the LAN (880 Mbit/s) or Wi-Fi (down)"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	all = []Status{{Network: "the LAN", Addr: "10.0.0.2:9496", Used: true}, {Network: "the LAN", Addr: "10.0.0.3:9496"}}
	if got, want := InWords("the LAN", all), "the LAN to 10.0.0.2, not the LAN to 10.0.0.3"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestOverlaps(t *testing.T) {
	local := machine("eth0=192.168.1.1/24,fe80::1/64 fast0=192.168.1.2/24,fe80::2/64 eth1=10.0.0.1/24,10.0.0.2/24 unplugged=10.0.0.3/24")
	local[3].Flags = 0
	routes := func(to netip.AddrPort) (netip.Addr, bool) {
		if isOwn(local, to.Addr()) {
			return to.Addr(), true
		}
		_, subnet := subnetOf(local, to.Addr())
		return subnet.Addr().Next().Next(), true
	}
	if got, want := fmt.Sprint(Overlaps(local, routes)), "[{192.168.1.0/24 fast0 [eth0]}]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
