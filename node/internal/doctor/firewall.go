package doctor

import (
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/platform/autostart"
	"tandem/internal/platform/firewall"
	"tandem/node/internal/config"
)

const mdnsPort = 5353

// listener is who receives the traffic that a firewall judges.
type listener struct {
	program string
	service bool       // it is the service
	address netip.Addr // the advertised one
}

// inbound is a port that other machines need.
type inbound struct {
	protocol string // TCP or UDP
	port     int
}

// firewall checks the rules of Windows for this program, or for the service if that is installed.
func (d *doctor) firewall(address netip.Addr) {
	f, err := firewall.Read()
	if err != nil {
		d.warn("firewall", "allow inbound TCP and UDP for the ports of --gossip and --peer", "its rules cannot be read: %v", err)
	} else if f != nil {
		to := listener{address: address}
		to.program, _ = os.Executable() // without it, only rules for ports apply
		if state, _ := (autostart.Control{}).Query(); state.Installed {
			to.program, to.service = state.Program, true
		}
		d.judgeFirewall(f, to)
	}
}

// inboundPorts lists the fixed ports that a node opens to the network.
func inboundPorts(c config.Config) (ports []inbound) {
	add := func(addr string, protocols ...string) {
		if port, _ := strconv.Atoi(portOf(addr)); port != 0 && !config.IsLoopback(addr) {
			for _, protocol := range protocols {
				ports = append(ports, inbound{protocol, port})
			}
		}
	}
	add(c.Listen, "TCP")
	add(c.Gossip, "TCP", "UDP")
	add(c.Peer, "TCP", "UDP")
	if !config.IsLoopback(c.Gossip) {
		ports = append(ports, inbound{"UDP", mdnsPort})
	}
	return ports
}

func (d *doctor) judgeFirewall(f *firewall.Config, to listener) {
	ports := inboundPorts(d.Config)
	if len(ports) == 0 {
		d.ok("firewall", "no fixed port is open to the network")
		return
	}
	profiles := f.Active
	if len(profiles) == 0 {
		profiles = []string{"Private", "Public"}
	}
	for _, profile := range profiles {
		d.judgeProfile(f, profile, to, ports)
	}
}

// judgeProfile follows the order of Windows: a block rule wins over an allow rule, and that over
// the profile's default.
func (d *doctor) judgeProfile(f *firewall.Config, profile string, to listener, ports []inbound) {
	const name, elevated = "firewall", "in PowerShell as an administrator: "
	setting := func(name string, byDefault bool) bool {
		for _, store := range []firewall.Store{f.GroupPolicy, f.Local} {
			if value, ok := store.Settings[profile+"/"+name]; ok {
				return value != 0
			}
		}
		return byDefault
	}
	networks := strings.ToLower(profile) + " networks"
	if !setting("EnableFirewall", true) {
		d.ok(name, "Windows Firewall is off on %s", networks)
		return
	}
	blocksByDefault := setting("DefaultInboundAction", true)
	if blocksByDefault && setting("DoNotAllowExceptions", false) {
		d.warn(name, elevated+"Set-NetFirewallProfile -Name "+profile+" -AllowInboundRules True", "all incoming connections are blocked on %s, whatever the rules say", networks)
		return
	}
	rules, ownRules := parseRules(f.GroupPolicy.Rules, true), setting("AllowLocalPolicyMerge", true)
	if ownRules {
		rules = append(rules, parseRules(f.Local.Rules, false)...)
	}
	var blocking, found, commands []string
	missing, managed := map[string][]string{}, !ownRules
	for _, p := range ports {
		allowed := !blocksByDefault
		for _, r := range rules {
			switch {
			case !r.applies(profile, to, p):
			case r.has("Action", "Allow"):
				allowed = true
			case r.has("Action", "Block"):
				blocking, managed = append(blocking, "'"+strings.ReplaceAll(r.name, "'", "''")+"'"), managed || r.managed
			}
		}
		if !allowed {
			missing[p.protocol] = append(missing[p.protocol], strconv.Itoa(p.port))
		}
	}
	if slices.Sort(blocking); len(blocking) > 0 {
		found = append(found, "a rule blocks "+to.program+" (Windows adds one when its prompt is dismissed)")
		commands = append(commands, "Remove-NetFirewallRule -Name "+strings.Join(slices.Compact(blocking), ","))
	}
	for _, protocol := range slices.Sorted(maps.Keys(missing)) {
		list := strings.Join(missing[protocol], ",")
		found = append(found, "no rule allows "+protocol+" "+strings.Replace(list, strconv.Itoa(mdnsPort), fmt.Sprint(mdnsPort, " (mDNS, for --join auto)"), 1))
		command := fmt.Sprintf("New-NetFirewallRule -DisplayName tandem -Direction Inbound -Action Allow -Protocol %s -LocalPort %s -Profile %s", protocol, list, profile)
		if profile == "Public" { // the default of a new network, also at home
			command += " -RemoteAddress LocalSubnet"
		}
		commands = append(commands, command)
	}
	switch {
	case len(found) == 0:
		d.ok(name, "the node's ports are open on %s", networks)
	case managed:
		d.warn(name, "ask the administrator of the group policy, which overrides this machine's rules", "on %s %s", networks, strings.Join(found, ", and "))
	default:
		d.warn(name, elevated+strings.Join(commands, "; "), "on %s %s", networks, strings.Join(found, ", and "))
	}
}

// firewallRule has the values of a rule's fields, in lower case.
type firewallRule struct {
	name    string
	managed bool // by group policy
	fields  map[string][]string
}

func parseRules(texts map[string]string, managed bool) (rules []firewallRule) {
	for name, text := range texts {
		r := firewallRule{name, managed, map[string][]string{}}
		for part := range strings.SplitSeq(strings.ToLower(text), "|") {
			if key, value, ok := strings.Cut(part, "="); ok {
				if strings.HasPrefix(key, "lport") { // ranges have keys such as LPort2_10
					key = "lport"
				}
				r.fields[key] = append(r.fields[key], value)
			}
		}
		rules = append(rules, r)
	}
	return rules
}

func (r firewallRule) has(key, value string) bool {
	return slices.Contains(r.fields[strings.ToLower(key)], strings.ToLower(value))
}

// applies is false for a rule with a condition that is not understood, such as a user or a Store app.
func (r firewallRule) applies(profile string, to listener, p inbound) bool {
	for key, values := range r.fields {
		met := false
		switch key {
		case "action", "active", "dir", "name", "desc", "embedctxt", "edge", "defer", "platform", "platform2":
			met = true
		case "profile":
			met = r.has(key, profile)
		case "protocol":
			met = r.has(key, map[string]string{"TCP": "6", "UDP": "17"}[p.protocol])
		case "lport":
			met = slices.ContainsFunc(values, func(v string) bool { return inPortRange(v, p.port) })
		case "app":
			met = r.has(key, to.program)
		case "svc":
			met = to.service && (r.has(key, autostart.Name) || r.has(key, "*"))
		case "la4", "la6":
			met = r.has("la4", to.address.String()) || r.has("la6", to.address.String())
		case "ra4", "ra6": // whoever opens this program or port to some addresses means the peers
			met = r.has("ra4", "LocalSubnet") || r.has("Action", "Allow") && len(r.fields["app"])+len(r.fields["lport"]) > 0
		}
		if !met {
			return false
		}
	}
	return r.has("Active", "TRUE") && r.has("Dir", "In")
}

func inPortRange(text string, port int) bool {
	first, last, isRange := strings.Cut(text, "-")
	if !isRange {
		last = first
	}
	low, err1 := strconv.Atoi(first)
	high, err2 := strconv.Atoi(last)
	return err1 == nil && err2 == nil && low <= port && port <= high
}
