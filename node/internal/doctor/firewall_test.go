package doctor

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"tandem/internal/platform/firewall"
	"tandem/node/internal/config"
)

const (
	allowRule = "v2.30|Action=Allow|Active=TRUE|Dir=In|"
	blockRule = "v2.10|Action=Block|Active=TRUE|Dir=In|"
	ownApp    = `App=C:\users\zoë\tandem.exe|`
	addRule   = "New-NetFirewallRule -DisplayName tandem -Direction Inbound -Action Allow -Protocol "
)

func judged(f firewall.Config, listen string) string {
	var lines []string
	d := &doctor{Examination: Examination{Config: config.Config{Listen: listen, Gossip: config.DefaultGossip, Peer: config.DefaultPeer},
		Each: func(c Check) { lines = append(lines, c.State+": "+c.Found+": "+c.Remedy+"\n") }}}
	d.judgeFirewall(&f, listener{program: `C:\Users\Zoë\tandem.exe`, address: netip.MustParseAddr("192.168.1.5")})
	return strings.Join(lines, "")
}

func store(settings map[string]uint64, rules ...string) firewall.Store {
	s := firewall.Store{Settings: settings, Rules: map[string]string{}}
	for i, r := range rules {
		s.Rules[fmt.Sprint("Zoë's ", i)] = r
	}
	return s
}

var otherRules = []string{
	allowRule + `Protocol=17|LPort=5353|App=C:\Windows\system32\svchost.exe|Svc=dnscache|Name=mDNS|`,
	allowRule + "LA4=100.64.0.7|Name=VPN|",
	allowRule + "LUOwn=S-1-5-21-1|AppPkgId=S-1-15-2-1|",
	allowRule + "Protocol=6|LPort=RPC|",
	allowRule + "RA4=10.1.2.3|",
	allowRule + "Svc=*|",
	allowRule + "Profile=Domain|" + ownApp,
	blockRule + "RA4=203.0.113.9|" + ownApp,
	blockRule + "Protocol=6|LPort2_10=1-1023|",
	"v2.30|Action=Allow|Active=FALSE|Dir=In|" + ownApp,
	"v2.30|Action=Allow|Active=TRUE|Dir=Out|" + ownApp,
}

func TestFirewallJudgement(t *testing.T) {
	const open = "ok: the node's ports are open on private networks: \n"
	const closed = ": " + addRule + "TCP -LocalPort 9495,9496 -Profile Private; " + addRule + "UDP -LocalPort 9495,9496,5353 -Profile Private\n"
	type settings = map[string]uint64
	for name, c := range map[string]struct {
		local, policy firewall.Store
		want          string
	}{
		"rules of others":    {local: store(nil, otherRules...), want: closed},
		"prompt accepted":    {local: store(nil, append([]string{allowRule + "Profile=Private|Profile=Public|Defer=User|" + ownApp}, otherRules...)...), want: open},
		"the remedy applied": {local: store(nil, allowRule+"Protocol=6|LPort=9495|LPort=9496|Profile=Private|", allowRule+"Protocol=17|LPort2_10=9495-9496|LPort=5353|RA4=LocalSubnet|RA6=LocalSubnet|"), want: open},
		"TCP only":           {local: store(nil, allowRule+"Protocol=6|"+ownApp), want: "administrator: " + addRule + "UDP -LocalPort 9495,9496,5353 -Profile Private\n"},
		"no mDNS":            {local: store(nil, allowRule+"LPort2_10=9000-9999|"), want: "on private networks no rule allows UDP 5353 (mDNS"},
		"prompt dismissed":   {local: store(nil, blockRule+"Protocol=6|"+ownApp, blockRule+"Protocol=17|"+ownApp, allowRule), want: "administrator: Remove-NetFirewallRule -Name 'Zoë''s 0','Zoë''s 1'\n"},
		"off":                {local: store(settings{"Private/EnableFirewall": 0}, blockRule), want: "ok: Windows Firewall is off"},
		"off elsewhere":      {local: store(settings{"Public/EnableFirewall": 0}), want: closed},
		"on by policy":       {local: store(settings{"Private/EnableFirewall": 0}), policy: store(settings{"Private/EnableFirewall": 1}), want: closed},
		"open by default":    {local: store(settings{"Private/DefaultInboundAction": 0}), want: open},
		"no exceptions":      {local: store(settings{"Private/DoNotAllowExceptions": 1}, allowRule), want: "-Name Private -AllowInboundRules True\n"},
		"own rules ignored":  {local: store(nil, allowRule), policy: store(settings{"Private/AllowLocalPolicyMerge": 0}), want: "group policy"},
		"blocked by policy":  {local: store(nil, allowRule), policy: store(nil, blockRule), want: "group policy"},
	} {
		if got := judged(firewall.Config{Local: c.local, GroupPolicy: c.policy, Active: []string{"Private"}}, "127.0.0.1:9494"); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %swant %s", name, got, c.want)
		}
	}
	// Without known networks, both profiles of a home are judged.
	got := judged(firewall.Config{Local: store(nil, allowRule+"Profile=Private|"+ownApp)}, "0.0.0.0:8080")
	if !strings.HasPrefix(got, open) || !strings.Contains(got, "TCP -LocalPort 8080,9495,9496 -Profile Public -RemoteAddress LocalSubnet;") {
		t.Error(got)
	}
	if ports := inboundPorts(config.Config{Listen: "localhost:9494", Gossip: "127.0.0.1:9495", Peer: "0.0.0.0:0"}); ports != nil {
		t.Errorf("a local node needs %v", ports)
	}
}

// No further rule opens what one blocks.
func FuzzFirewallRule(f *testing.F) {
	for _, rule := range otherRules {
		f.Add(rule)
	}
	f.Fuzz(func(t *testing.T, rule string) {
		if got := judged(firewall.Config{Local: store(nil, blockRule+ownApp, rule)}, ":9494"); strings.HasPrefix(got, CheckOK) {
			t.Error(got)
		}
	})
}
