package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"tandem/cluster"
	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/internal/platform"
	"tandem/internal/platform/power"
	"tandem/node/internal/admin"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
)

// ErrNoNode is why Examination.Running is nil when another program answers at --listen.
var ErrNoNode = errors.New("it is not a tandem node")

// lowSpace is how much should be free for a node that only serves.
const lowSpace = 1 << 30

// here examines this machine: what a start needs, or how the node is that runs.
func (d *doctor) here(ctx context.Context) {
	d.running()
	d.dataFolder()
	d.readSecret()
	d.https()
	d.access()
	if err := d.open(); err != nil {
		d.wrong("peer link", "", "%v", err)
	} else {
		d.ports(ctx)
		d.buffers()
		d.advertised()
	}
	if d.Config.SleepAfter > 0 && d.Config.SleepCommand == "" && power.UsesLogind {
		d.suspend(power.CanSuspend(ctx))
	}
	d.computing()
	d.models(ctx)
	d.layouts()
	d.rdma()
	d.subnets()
	d.cluster()
}

// running tells whether a node runs here, and how it is.
func (d *doctor) running() {
	const name = "node"
	switch {
	case d.Silent != nil:
		d.warn(name, "if a node runs with other settings, pass the same ones to doctor (--listen, --api-key, --data-dir)", "a server responds at %s but does not report its status: %v", d.Config.Listen, d.Silent)
	case d.Running == nil:
		d.ok(name, "no node is running at %s; checking whether one can start", d.Config.Listen)
	case !d.Running.Node.Ready:
		d.warn(name, "wait if it is loading or pulling a model; otherwise fix the reported cause", "%s is running but not ready: %s", d.Running.Node.Name, d.Running.Node.Reason)
	default:
		up := time.Duration(d.Running.Node.UptimeSeconds * float64(time.Second)).Round(time.Second)
		d.ok(name, "%s (%s) is running and ready, %s, up %v", d.Running.Node.Name, member.ID(d.Running.Node.ID).Short(), d.Running.Node.Version, up)
	}
}

// untold tells whether a node probably runs here that does not tell its state: it wants a
// key, or is slow. What is in use is then its own, and nothing to stop.
func (d *doctor) untold() bool { return d.Silent != nil && !errors.Is(d.Silent, ErrNoNode) }

// untoldRemedy is how the doctor gets to know that node.
const untoldRemedy = "pass the node's --api-key or --data-dir to doctor; after a timeout, try again"

// dataFolder tells whether the data folder can be used, by whom it is, and how much
// fits into it.
func (d *doctor) dataFolder() {
	const name = "data folder"
	dir := d.Config.DataDir
	if err := datadir.Check(dir); err != nil {
		d.wrong(name, "", "%v", err)
		return
	}
	info, err := os.Stat(dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		parent := datadir.NearestExisting(dir)
		if err := platform.MayCreateIn(parent); err != nil {
			d.wrong(name, "make it writable for this user, or choose another directory with --data-dir", "%s does not exist and cannot be created in %s: %v", dir, parent, err)
			return
		}
		d.ok(name, "%s will be created at startup", dir)
		d.space(parent)
		return
	case err != nil:
		d.wrong(name, "choose another directory with --data-dir", "%v", err)
		return
	case !info.IsDir():
		d.wrong(name, "choose another directory with --data-dir", "%s is not a directory", dir)
		return
	}
	if err := platform.MayCreateIn(dir); err != nil {
		d.wrong(name, "make it writable for this user, or choose another directory with --data-dir", "%s cannot be written to: %v", dir, err)
		return
	}
	if _, err := knownID(dir); err != nil && !errors.Is(err, os.ErrNotExist) {
		d.wrong(name, "", "%v", err)
	}
	d.folderUse(dir)
	d.space(dir)
}

// knownID is the id that a data folder gives to its node, if it has one.
func knownID(dir string) (string, error) {
	file := filepath.Join(dir, "node-id")
	if _, err := os.Stat(file); err != nil {
		return "", err
	}
	return datadir.NodeID(file)
}

// folderUse tells which process has the data folder.
func (d *doctor) folderUse(dir string) {
	const name = "data folder"
	pid, held := datadir.LockedBy(dir)
	process := "another process"
	if pid > 0 {
		process = fmt.Sprintf("process %d", pid)
	}
	id, _ := knownID(dir)
	switch {
	case held && d.Running != nil && id == d.Running.Node.ID:
		d.ok(name, "%s is writable and used by the running node (%s)", dir, process)
	case held && d.untold():
		d.warn(name, untoldRemedy, "%s is in use by %s, probably the node at %s", dir, process, d.Config.Listen)
	case held:
		d.wrong(name, "stop that process, or choose another directory with --data-dir; if it is a node at another address, pass its --listen to doctor", "%s is in use by %s", dir, process)
	case d.Running != nil:
		d.warn(name, "pass the node's --data-dir to doctor", "the running node uses a directory other than %s", dir)
	default:
		d.ok(name, "%s is writable and not in use", dir)
	}
}

// space tells whether what a node keeps fits on the disk.
func (d *doctor) space(dir string) {
	const name = "disk"
	free, _, err := platform.Space(dir)
	if err != nil {
		return
	}
	budget, known := d.Config.KVDisk, !d.Config.Auto.KVDisk
	if !known && d.Running != nil {
		budget, known = d.Running.KV.Disk.Budget, true
	}
	left := max(budget-datadir.Size(filepath.Join(dir, "kv")), 0)
	size := func(n int64) string { return humanize.IBytes(uint64(n)) }
	switch {
	case free < lowSpace:
		d.warn(name, "free disk space, or choose another directory with --data-dir", "%s are free in %s: models do not fit", size(free), dir)
	case !known:
		d.ok(name, "%s are free; --kv-disk is chosen to fit", size(free))
	case free < left:
		d.warn(name, "free disk space, or choose a smaller --kv-disk", "%s are free in %s, and the prefix cache may take %s more", size(free), dir, size(left))
	default:
		d.ok(name, "%s are free, the prefix cache may take %s more", size(free), size(left))
	}
}

// ports tells whether the addresses of this node are free, or its own already.
func (d *doctor) ports(ctx context.Context) {
	runs := func() bool { return d.Running != nil }
	d.port("--listen", d.Config.Listen, []string{"TCP"}, runs)
	asked := d.secret != "" // without the secret it cannot be told whose a port is
	gossip := d.port("--gossip", d.Config.Gossip, []string{"TCP", "UDP"}, func() bool {
		if !runs() || !asked {
			return runs()
		}
		found, err := d.ask(ctx, local(d.Config.Gossip))
		if err != nil || string(found.ID) != d.Running.Node.ID {
			return false
		}
		if asked = found.Refusal == ""; !asked {
			d.warn("secret", "pass the node's --secret or --secret-file to doctor", "the running node uses a different secret: %s", found.Refusal)
		}
		return true
	})
	d.port("--peer", d.Config.Peer, []string{"TCP", "UDP"}, func() bool {
		if !gossip || !asked {
			return gossip
		}
		ctx, cancel := context.WithTimeout(ctx, connectWithin)
		defer cancel()
		d.peer = []string{local(d.Config.Peer)}
		s, _, _, err := d.tell(ctx, member.ID(d.Running.Node.ID))
		if err == nil {
			s.Close() // and it forgets who asked
		}
		return err == nil
	})
}

// port tells about one address; own tells whether the node that runs here has it.
func (d *doctor) port(flag, addr string, networks []string, own func() bool) bool {
	name := "port of " + flag
	if portOf(addr) == "0" {
		d.ok(name, "%s: a free port is chosen at startup", addr)
		return false
	}
	shown := strings.Join(networks, " and ")
	for _, network := range networks {
		err := tryPort(strings.ToLower(network), addr)
		switch {
		case err == nil:
			continue
		case errors.Is(err, platform.ErrAddressInUse) && own():
			d.ok(name, "%s is held by the running node (%s)", addr, shown)
			return true
		case errors.Is(err, platform.ErrAddressInUse) && d.untold():
			d.warn(name, untoldRemedy, "%s is in use (%s), probably by the node at %s", addr, network, d.Config.Listen)
		case errors.Is(err, platform.ErrAddressInUse) && len(d.Config.Join) == 0 && (addr == config.DefaultGossip || addr == config.DefaultPeer):
			d.warn(name, fmt.Sprintf("stop the process that uses it, or choose another port with %s", flag), "another process uses %s (%s): the node serves alone and no other can join it", addr, network)
		case errors.Is(err, platform.ErrAddressInUse):
			d.wrong(name, fmt.Sprintf("stop the process that uses it, or choose another port with %s", flag), "another process uses %s (%s)", addr, network)
		case errors.Is(err, platform.ErrAddressUnavailable):
			d.wrong(name, fmt.Sprintf("give an address of this machine to %s, or 0.0.0.0 for all", flag), "%s is not an address of this machine", addr)
		case errors.Is(err, platform.ErrPortForbidden):
			d.wrong(name, fmt.Sprintf("choose %s with %s", platform.AllowedPorts, flag), "%s: this user may not bind that port", addr)
		default:
			d.wrong(name, fmt.Sprintf("choose another address with %s", flag), "%s: %v", addr, systemCause(err))
		}
		return false
	}
	if d.Running != nil {
		d.warn(name, fmt.Sprintf("pass the node's %s to doctor", flag), "%s is free (%s): the running node has another address, or serves alone", addr, shown)
		return false
	}
	d.ok(name, "%s is free (%s)", addr, shown)
	return false
}

// tryPort binds an address for a moment.
func tryPort(network, addr string) error {
	if network == "udp" {
		c, err := net.ListenPacket(network, addr)
		if err != nil {
			return err
		}
		return c.Close()
	}
	l, err := net.Listen(network, addr)
	if err != nil {
		return err
	}
	return l.Close()
}

// local is where this machine itself reaches an address that it is bound to.
func local(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	switch ip, err := netip.ParseAddr(host); {
	case host == "", err == nil && ip == netip.IPv4Unspecified():
		host = "127.0.0.1"
	case err == nil && ip == netip.IPv6Unspecified():
		host = "::1"
	}
	return net.JoinHostPort(host, port)
}

// advertised tells by which address others find this node, as gossip itself chooses
// it: a gossip of one, on a port of its own, that joins nobody.
func (d *doctor) advertised() {
	const name = "advertised address"
	host, _, err := net.SplitHostPort(d.Config.Gossip)
	if err != nil {
		return // settings that are no addresses do not get here
	}
	alone, err := identity.New("a gossip of one that nobody joins", d.self)
	if err != nil {
		d.wrong(name, "", "%v", err)
		return
	}
	c, err := cluster.Start(cluster.Config{Self: member.Member{ID: d.self, Name: d.Config.Name, Role: member.Hybrid, Peer: []string{":" + portOf(d.Config.Peer)}},
		Identity: alone, Bind: net.JoinHostPort(host, "0"), Advertise: withoutPort(d.Config.Advertise)})
	if err != nil {
		d.wrong(name, "give an address that others reach with --advertise", "%v", err)
		return
	}
	addr := c.Addr().Addr().Unmap()
	if err := c.Close(); err != nil {
		d.warn(name, "", "%v", err)
	}
	d.reachable(name, addr, interfaceOf(addr))
	d.firewall(addr)
	if d.Config.SleepAfter > 0 {
		d.wakeOnLAN(os.DirFS("/sys/class/net"), interfaceOf(addr), runEthtool)
	}
}

// withoutPort takes the port off an advertised address.
func withoutPort(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}

// reachable judges an address that others are told; on is its interface, "" if no
// interface of this machine has it.
func (d *doctor) reachable(name string, addr netip.Addr, on string) {
	switch {
	case addr.IsLoopback():
		d.warn(name, "to let other machines join, give --gossip and --peer 0.0.0.0 with their ports, or choose an address with --advertise", "%s: only nodes on this machine reach it", addr)
	case addr.IsLinkLocalUnicast():
		d.warn(name, "get an address by DHCP or set one, or give one with --advertise", "%s: a link-local address, reachable only on this network segment", addr)
	case on == "" && config.AdvertisedPort(d.Config, "peer") != 0:
		d.ok(name, "%s, with remapped ports; `tandem doctor` on another machine can test them", addr)
	case on == "":
		d.warn(name, "forward the ports of --gossip and --peer (TCP and UDP) from there to here, with --advertise-port if their numbers differ, or give an address of this machine", "%s is not an address of this machine", addr)
	case config.IsLoopback(d.Config.Peer):
		d.warn(name, "bind --peer to 0.0.0.0 too", "%s (%s), but --peer %s accepts only local connections", addr, on, d.Config.Peer)
	default:
		d.ok(name, "%s (%s)", addr, on)
	}
}

// interfaceOf is the name of the interface that has an address.
func interfaceOf(addr netip.Addr) string {
	list, err := net.Interfaces()
	if err != nil {
		return ""
	}
	for _, i := range list {
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			if n, ok := a.(*net.IPNet); ok && n.IP.Equal(addr.AsSlice()) {
				return i.Name
			}
		}
	}
	return ""
}

// cluster tells what the node that runs here knows of the others.
func (d *doctor) cluster() {
	if d.Running == nil || len(d.Running.Cluster.Members) == 0 {
		return
	}
	s := d.Running.Cluster
	there := 0
	for _, m := range s.Members {
		if slices.Contains(s.Voters, m.ID) && m.State != string(member.Failed) && m.State != string(member.Left) {
			there++
		}
	}
	switch {
	case s.Quorum:
		d.ok("agreement", "settings can be changed; %s", votersText(s.Voters, s.Members))
	case len(s.Voters) == 0 && len(s.Members) == 1:
		d.wrong("agreement", "check the address in --join, and that tandem runs there", "settings cannot be changed: %s", s.Reason)
	case there > len(s.Voters)/2:
		d.warn("agreement", "try again in a few seconds, after the election", "settings cannot be changed: %s", s.Reason)
	default:
		d.wrong("agreement", "restart the missing nodes or, if they are permanently lost, run `tandem cluster recover`", "settings cannot be changed: %s", s.Reason)
	}
	for _, m := range s.Members {
		if m.ID != d.Running.Node.ID {
			d.member(m, s.Links)
			d.network(m.ID, m.Name)
		}
	}
	for _, p := range s.Problems {
		d.warn("problem", "", "%s", p)
	}
}

func votersText(voters []string, members []fleet.Member) string {
	if len(voters) != 1 {
		return strconv.Itoa(len(voters)) + " voters"
	}
	name := member.ID(voters[0]).Short()
	for _, m := range members {
		if m.ID == voters[0] {
			name = m.Name
		}
	}
	return name + " is the only voter, so changes need it to be on"
}

// member tells how another node is, and the way to it.
func (d *doctor) member(m fleet.Member, links []admin.PeerLink) {
	name := "node " + m.Name
	switch member.State(m.State) {
	case member.Left:
		d.ok(name, "it has left")
		return
	case reports.StateSleeping, reports.StateWaking:
		d.ok(name, "%s", m.Detail)
		return
	case member.Failed:
		d.warn(name, "start it, or see why it cannot be reached: `tandem doctor HOST`", "it does not respond")
		return
	}
	for _, l := range links {
		switch {
		case l.ID != m.ID || l.Transport == "":
		case l.Transport == "quic":
			d.ok(name, "%s, QUIC to %s, %.1f ms", m.State, l.Addr, l.RTTMs)
			return
		default:
			d.warn(name, fmt.Sprintf("allow UDP between the --peer ports; run `tandem doctor %s` for details", hostOf(l.Addr)), "%s, TCP to %s, %.1f ms: QUIC does not connect", m.State, l.Addr, l.RTTMs)
			return
		}
	}
	d.warn(name, "see why: `tandem doctor HOST`", "%s, and there is no link to it", m.State)
}

func hostOf(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return addr
	}
	return host
}
