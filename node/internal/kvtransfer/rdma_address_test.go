package kvtransfer

import (
	"net"
	"strings"
	"testing"

	"tandem/node/internal/config"
)

func TestRDMAInterface(t *testing.T) {
	ip := net.ParseIP
	interfaces := []localInterface{
		{"eth0", []net.IP{ip("192.0.2.1")}},
		{"ib0", []net.IP{ip("fe80::1"), ip("2001:db8::1"), ip("198.51.100.1"), ip("198.51.100.2")}},
		{"ib1", []net.IP{ip("fe80::2")}},
	}
	for flag, want := range map[string]string{"ib0": "198.51.100.1", "198.51.100.2": "198.51.100.2", "[2001:db8::1]": "2001:db8::1", "ib1": "", "ib9": "", "192.0.2.9": ""} {
		got, err := interfaceAddress(flag, interfaces)
		if got != want || want == "" && (err == nil || !strings.Contains(err.Error(), flag) || !strings.Contains(err.Error(), "eth0 (192.0.2.1)")) {
			t.Errorf("%s: got %q, %v; want %q", flag, got, err, want)
		}
	}
	for flag, want := range map[string]string{"": "127.0.0.9", "127.0.0.1": "127.0.0.1"} {
		if got, err := RDMAAddress(config.Config{Advertise: "127.0.0.9", RDMAInterface: flag}); got != want || err != nil {
			t.Errorf("%q beside --advertise: got %q, %v; want %q", flag, got, err, want)
		}
	}
}
