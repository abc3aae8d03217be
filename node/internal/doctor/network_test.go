package doctor

import (
	"net/netip"
	"strings"
	"testing"
	"testing/fstest"

	"tandem/internal/netpath"
	"tandem/node/internal/admin"
)

// warningsOf returns the warnings of some checks, one on each line.
func warningsOf(running *admin.Status, checks func(*doctor)) string {
	var lines []string
	checks(&doctor{Examination: Examination{Running: running, Each: func(c Check) {
		if c.State != CheckOK {
			lines = append(lines, c.Found+"; "+c.Remedy)
		}
	}}})
	return strings.Join(lines, "\n")
}

func wantOneWarning(t *testing.T, name, got, want string) {
	t.Helper()
	if !strings.Contains(got, want) || want == "" && got != "" || strings.Contains(got, "\n") {
		t.Errorf("%s: %q, want %q", name, got, want)
	}
}

func TestInterfacesInOneSubnet(t *testing.T) {
	sysfs := fstest.MapFS{"slow/speed": {Data: []byte("1000\n")}, "fast/speed": {Data: []byte("10000\n")}, "usb/speed": {Data: []byte("-1\n")}, "wifi/phy80211": {}}
	const lan, selfAssigned = "192.168.1.0/24", "169.254.0.0/16"
	for _, c := range []struct{ subnet, used, unused, want string }{
		{lan, "slow", "fast", "only through slow, whichever address is dialled; if fast is faster, disconnect slow"},
		{lan, "slow", "usb", "dev usb`"},
		{lan, "wifi", "slow", "only through wifi"},
		{lan, "fast", "slow", ""},
		{lan, "usb", "wifi", ""},
		{selfAssigned, "fast", "slow", "so slow cannot be used; " + selfAssignedRemedy},
		{selfAssigned, "veth1", "veth2", ""},
	} {
		overlap := netpath.Overlap{Subnet: netip.MustParsePrefix(c.subnet), Used: c.used, Unused: []string{c.unused}}
		got := warningsOf(nil, func(d *doctor) { d.sharedSubnets(sysfs, []netpath.Overlap{overlap}) })
		wantOneWarning(t, c.used+" beside "+c.unused, got, c.want)
	}
}

func TestPathsThatDoNotWork(t *testing.T) {
	up := func(host string) netpath.Status { return netpath.Status{Network: "a cable", Addr: host + ":9496"} }
	down := func(host string) netpath.Status {
		return netpath.Status{Network: "a cable", Addr: host + ":9496", Problem: "timeout"}
	}
	type paths = []netpath.Status
	for name, c := range map[string]struct {
		desk, attic paths
		severalHere bool
		want        string
	}{
		"a firewall":              {desk: paths{down("10.0.0.1")}, attic: paths{up("169.254.3.3")}, want: "allow TCP port 9496"},
		"one self-assigned cable": {desk: paths{down("169.254.1.1")}, want: "allow TCP port 9496"},
		"the second cable there":  {desk: paths{down("169.254.1.1"), down("169.254.2.2")}, attic: paths{down("169.254.3.3")}, want: "desk has several cables"},
		"the first cable there":   {desk: paths{up("169.254.1.1"), down("169.254.2.2")}, attic: paths{down("169.254.3.3")}},
		"two cables here":         {desk: paths{down("169.254.1.1")}, severalHere: true},
		"replugged":               {desk: paths{{Network: "a cable", Drops: 2}}},
		"flapping":                {desk: paths{{Network: "a cable", Drops: 5}}, want: "a cable to desk has failed 5 times"},
	} {
		var status admin.Status
		for id, paths := range map[string]paths{"desk": c.desk, "attic": c.attic} {
			status.Cluster.Links = append(status.Cluster.Links, admin.PeerLink{ID: id, Transport: "quic", Network: "the LAN", Paths: paths})
		}
		got := warningsOf(&status, func(d *doctor) {
			d.severalSelfAssigned = c.severalHere
			d.network("desk", "desk")
			d.network("attic", "attic")
		})
		wantOneWarning(t, name, got, c.want)
	}
}
