package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/internal/activity"
	"tandem/internal/chanlock"
	"tandem/internal/sockets"
)

// Auto in Config.Join stands for whoever mDNS finds.
const Auto = "auto"

// Defaults of Config.
const (
	DefaultDeadAfter = 10 * time.Minute
	DefaultPace      = 500 * time.Millisecond
)

// WireVersion is the protocol version between nodes that this program speaks.
const WireVersion = 1

// Config is what a Cluster is made of. Zero fields mean their defaults.
type Config struct {
	// Self is this node. ID, Name and Role must be set; State may be Alive or Draining.
	// A Peer entry that is only ":port" gets the advertised host put before it.
	Self     member.Member
	Identity *identity.Identity
	// Bind is host:port for TCP and UDP. An empty host is every interface, port 0 any
	// free one; an address without a port gets DefaultPort.
	Bind string
	// Advertise is host[:port] that others are told. By default it is where the node is
	// bound, or the address of its best interface. A name is resolved again while the node runs.
	Advertise string
	// AdvertisePort replaces the port of that address, unless it is 0.
	AdvertisePort uint16
	// Join is where others may be: host[:port], or Auto.
	Join []string
	// Announce lets others find this node by mDNS, where that is possible, and has it look
	// there for nodes of its cluster that are not where they were. Auto in Join implies it,
	// and says so where it is not.
	Announce bool
	// DataDir keeps the file with the addresses of others; "" keeps none.
	DataDir string
	Logger  *slog.Logger // nil: none
	// Changed is called with a member that is new or differs from before, this node
	// included, and once more when it is forgotten: then Member no longer finds it.
	// It is called from one goroutine; quick changes of one member are merged into the
	// last.
	Changed func(member.Member)
	// DeadAfter is when nodes that failed or left are forgotten.
	DeadAfter time.Duration
	// Pace is the interval of probes, with which all others scale. A crash is seen within
	// about seven of them, and ten at most unless the cluster rests.
	Pace time.Duration
	// Activity slows probes and housekeeping while the cluster rests; nil never does.
	Activity *activity.Monitor
	// WireMin and WireMax are the protocol versions that this node can speak.
	WireMin, WireMax uint16
	// ClusterID names what has been agreed upon, or is "" as long as nothing has. Two
	// nodes with unlike ids refuse each other. It must not wait.
	ClusterID func() string
	// HadKey reports whether a key id names this node's secret, or one that it has replaced. It may be nil.
	HadKey func(id string) bool
	// Asleep reports whether a node sleeps; it is then not looked for. It must not wait.
	Asleep func(member.ID) bool
	// Guest serves a connection to the gossip port that begins with a TLS handshake (secure) or a
	// GET request, and must return when ctx ends. nil: such connections are closed.
	Guest func(ctx context.Context, conn net.Conn, secure bool)
	// Newcomer is called with each member that has another secret and takes join codes, as long as this
	// node knows no other. It must not wait. nil: the node does not join by code.
	Newcomer func(address, name string)
	// Network opens the sockets; nil is the operating system. mDNS does not use it.
	Network sockets.Network
	// Now is the wall clock that other nodes compare with theirs; nil is time.Now.
	Now func() time.Time

	network  network
	discover func(ctx context.Context) (ours, others []string) // by mDNS
}

func (c *Config) setDefaults() {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Changed == nil {
		c.Changed = func(member.Member) {}
	}
	if c.Asleep == nil {
		c.Asleep = func(member.ID) bool { return false }
	}
	if c.DeadAfter <= 0 {
		c.DeadAfter = DefaultDeadAfter
	}
	if c.Pace <= 0 {
		c.Pace = DefaultPace
	}
	if c.WireMax == 0 {
		c.WireMin, c.WireMax = WireVersion, WireVersion
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	c.network.sockets = c.Network
}

// Cluster is this node's view of the nodes.
type Cluster struct {
	startedEarly bool // perhaps before the LAN had its address

	cfg       Config
	log       *slog.Logger
	run       atomic.Pointer[process]
	transport *transport
	lists     atomic.Pointer[memberlist.Memberlist]
	table     *table
	problems  *problems
	keys      *keyring
	udp       *udpWatch
	memory    *memory
	changes   *changes

	targets   []target // of Config.Join, without Auto
	auto      bool
	conflicts chan conflict
	doubts    chan entry    // memberlist has given them up
	joins     chan struct{} // one for each node that is dialled back
	spread    chan struct{} // this node says something new of itself
	wake      chan struct{} // the joiner has a reason to look again
	failed    chan struct{} // another node has failed, perhaps because this one's address changed
	updating  chanlock.Lock // held by update

	suspended atomic.Bool // between Suspend and Resume
	metMember atomic.Bool // Config.Newcomer was called
	metNobody atomic.Bool // an address to join has not answered

	moving chanlock.Lock // held by move, Leave, Suspend, Resume and Close
	mdns   *announcer    // guarded by moving; nil: it cannot be, or need not

	mu      sync.Mutex
	self    member.Member
	leaving bool

	ctx    context.Context // ends with Close
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// startWithin bounds the look-ups of names at the start.
const startWithin = 2 * time.Second

// Start binds the gossip port and begins to look for others. It fails if the node cannot
// be part of any cluster: an address that is none, a port in use, a description that is
// too long. It never fails because of whom it should join.
func Start(cfg Config) (*Cluster, error) {
	cfg.setDefaults()
	c := &Cluster{
		cfg: cfg, log: cfg.Logger, self: cfg.Self,
		problems:  newProblems(cfg.Logger),
		conflicts: make(chan conflict, 8),
		doubts:    make(chan entry, doubtsMax),
		joins:     make(chan struct{}, joinsMax),
		spread:    make(chan struct{}, 1),
		wake:      make(chan struct{}, 1),
		failed:    make(chan struct{}, 1),
		changes:   newChanges(),
		updating:  chanlock.New(),
		moving:    chanlock.New(),
	}
	c.newRun()
	c.table = newTable(time.Now, c.tableChanged)
	c.udp = newUDPWatch(c)
	if cfg.Self.State != member.Draining {
		c.self.State = member.Alive
	}
	c.self.Since = time.Now()
	if err := c.prepare(); err != nil {
		return nil, err
	}
	if err := c.gossip(); err != nil {
		return nil, errors.Join(err, c.transport.Shutdown())
	}
	c.start()
	return c, nil
}

// prepare checks what was given and binds the sockets; on error nothing is left open.
func (c *Cluster) prepare() error {
	if c.cfg.Identity == nil || c.cfg.Identity.Self() != c.cfg.Self.ID {
		return errors.New("cluster: the identity is not that of this node")
	}
	var err error
	if c.keys, err = newKeyring(c.cfg.Identity); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	for _, j := range c.cfg.Join {
		if j == Auto {
			c.auto = true
			continue
		}
		t, err := parseTarget("address to join", j, DefaultPort)
		if err == nil && (t.Host == "" || t.Port == 0) {
			err = &AddressError{What: "address to join", Text: j, Why: "needs a host and a port other than 0"}
		}
		if err != nil {
			return err
		}
		c.targets = append(c.targets, t)
	}
	ctx, cancel := context.WithTimeout(context.Background(), startWithin)
	defer cancel()
	bind, err := bindAddr(ctx, c.cfg.Bind)
	if err != nil {
		return err
	}
	if bind.Addr() == netip.IPv4Unspecified() && c.needsIPv6() {
		c.transport, _ = listen(netip.AddrPortFrom(netip.IPv6Unspecified(), bind.Port()), c.cfg.network, c.log) // the machine may have none
	}
	if c.transport == nil {
		if c.transport, err = listen(bind, c.cfg.network, c.log); err != nil {
			return err
		}
	}
	if c.memory, err = remember(c.cfg.DataDir); err != nil {
		c.log.Warn("cluster: cannot load the saved peer addresses", "error", err)
	}
	c.startedEarly = c.transport.local.Addr().IsUnspecified() && c.surroundings().incomplete()
	known, err := c.ownAddress(ctx)
	if c.transport.told.Store(&known); err == nil {
		c.self.Peer = withHost(c.self.Peer, known.Addr())
		_, err = c.meta().encode()
	}
	if err != nil {
		return errors.Join(err, c.transport.Shutdown())
	}
	return nil
}

// needsIPv6 reports whether the node advertises or joins an IPv6 address.
func (c *Cluster) needsIPv6() bool {
	own, _ := parseTarget("advertised address", c.cfg.Advertise, DefaultPort) // ownAddress reports the error
	return slices.ContainsFunc(append(slices.Clip(c.targets), own), func(t target) bool {
		addr, err := netip.ParseAddr(t.Host)
		return err == nil && addr.Unmap().Is6()
	})
}

// bindAddr reads where to listen. No host means every interface of both families.
func bindAddr(ctx context.Context, text string) (netip.AddrPort, error) {
	t, err := parseTarget("bind address", text, DefaultPort)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if t.Host == "" {
		return netip.AddrPortFrom(netip.IPv6Unspecified(), t.Port), nil
	}
	return t.fixed(ctx, net.DefaultResolver, "bind address")
}

// withHost puts an address before entries that have only a port.
func withHost(peers []string, host netip.Addr) []string {
	out := slices.Clone(peers)
	for i, p := range out {
		if port, ok := strings.CutPrefix(p, ":"); ok {
			out[i] = net.JoinHostPort(host.String(), port)
		}
	}
	return out
}

// gossip starts memberlist on the transport.
func (c *Cluster) gossip() error {
	pace, d := c.cfg.Pace, delegate{c}
	m := memberlist.DefaultLANConfig()
	m.Name = string(c.cfg.Self.ID)
	ended := make(chan struct{})
	m.Transport = lasting{c.transport, ended}
	m.BindPort = int(c.transport.known().Port()) // for nodes that name none
	m.Keyring = c.keys.ring
	m.Logger = log.New(listLog{c.log, c.problems}, "", 0)
	m.Delegate, m.Events, m.Alive, m.Conflict = d, d, d, d
	// A node that does not answer within one probe is suspected, and given up after two
	// more seconds (of the default pace), or four where others cannot confirm.
	m.ProbeInterval, m.ProbeTimeout = pace, pace*4/10 // the rest is for TCP
	m.SuspicionMult, m.SuspicionMaxTimeoutMult, m.AwarenessMaxMultiplier = 4, 2, 3
	// Every second round of gossip coincides with a probe, which spares an idle node a wake-up.
	m.GossipInterval, m.GossipToTheDeadTime = pace/2, min(60*pace, c.cfg.DeadAfter)
	// The whole state is small; exchanged often it reaches nodes whose UDP is blocked.
	m.PushPullInterval = 10 * pace
	m.EnableCompression = false // what little there is costs more to compress than to send
	m.TCPTimeout = max(10*pace, time.Second)
	m.DeadNodeReclaimTime = time.Nanosecond // a node that is dead may come back anywhere, at once
	m.Ping = probePacer{c, time.NewTicker(restPaces * pace), ended}
	list, err := memberlist.Create(m)
	if err != nil {
		return fmt.Errorf("cluster: start gossip: %w", err)
	}
	c.cfg.Activity.SetPhase() // of the rounds of gossip
	c.lists.Store(list)
	return nil
}

// start runs the goroutines of this package.
func (c *Cluster) start() {
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.transport.onGuest = c.cfg.Guest
	c.transport.start(c.answer, c.answerPacket)
	c.mdns = c.announce()
	c.wg.Go(newJoiner(c).loop)
	c.wg.Go(c.watchLoop)
	c.wg.Go(c.addressLoop)
	c.wg.Go(c.nameLoop)
	c.wg.Go(c.doubtLoop)
	c.wg.Go(c.udp.loop)
	c.wg.Go(c.spreadLoop)
	c.wg.Go(func() { c.changes.run(c.ctx, c.tell) })
	c.changes.add(c.Self())
	c.log.Info("cluster: gossip is up", "bind", c.transport.local.String(), "advertised", c.transport.known().String())
}

// list is what gossips now.
func (c *Cluster) list() *memberlist.Memberlist { return c.lists.Load() }

// process tells this run of the node's gossip from others.
func (c *Cluster) process() process { return *c.run.Load() }

func (c *Cluster) newRun() {
	var p process
	_, _ = rand.Read(p[:])
	c.run.Store(&p)
}

// Addr is the gossip address that others are told: what they can give to --join.
func (c *Cluster) Addr() netip.AddrPort { return c.transport.known() }

// Self is this node.
func (c *Cluster) Self() member.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.self
	m.Peer = slices.Clone(m.Peer)
	return m
}

// Members is every node that is known, this one included, by name and then id. Nodes
// that failed or left are in it until they are forgotten.
func (c *Cluster) Members() []member.Member {
	out := []member.Member{c.Self()}
	for _, e := range c.table.all() {
		out = append(out, e.m)
	}
	slices.SortFunc(out, byName)
	return out
}

// Member finds a node by its id.
func (c *Cluster) Member(id member.ID) (member.Member, bool) {
	if id == c.cfg.Self.ID {
		return c.Self(), true
	}
	e, ok := c.table.get(id)
	return e.m, ok
}

// Remembered is the name of a node that was there in this run or an earlier one; "" if that
// is not known.
func (c *Cluster) Remembered(id member.ID) string { return c.memory.name(id) }

// RememberedIDs lists the nodes that are or were there, and have not been removed.
func (c *Cluster) RememberedIDs() (ids []member.ID) {
	for id := range c.memory.names() {
		ids = append(ids, id)
	}
	return ids
}

// Away names the nodes that are not there, but were in this run or an earlier one, however
// long ago. One that was removed is none of them.
func (c *Cluster) Away() []string {
	var out []string
	for id, name := range c.memory.names() {
		if id != c.cfg.Self.ID && !c.isPresent(id) {
			out = append(out, cmp.Or(name, id.Short()))
		}
	}
	slices.Sort(out)
	return out
}

// GossipAddr is where the gossip of a node is.
func (c *Cluster) GossipAddr(id member.ID) (netip.AddrPort, bool) {
	if id == c.cfg.Self.ID {
		return c.transport.known(), true
	}
	e, ok := c.table.get(id)
	return e.gossip, ok
}

// Problems are sentences about what does not work, the longest standing first: who was
// refused and why, whose UDP is blocked, which address does not answer.
func (c *Cluster) Problems() []string { return c.problems.list() }

// Update changes what this node says of itself: name, role, peer addresses, API, and
// State between Alive and Draining. What others cannot be told is refused, and nothing
// changes.
func (c *Cluster) Update(change func(*member.Member)) error {
	c.mu.Lock()
	old := c.self
	next := old
	next.Peer = slices.Clone(old.Peer)
	change(&next)
	next.ID, next.Started, next.Since = old.ID, old.Started, old.Since
	if next.State != member.Draining {
		next.State = member.Alive
	}
	next.Peer = withHost(next.Peer, c.transport.known().Addr())
	if next.State != old.State {
		next.Since = time.Now()
	}
	if _, err := c.metaOf(next, c.leaving).encode(); err != nil {
		c.mu.Unlock()
		return fmt.Errorf("cluster: %w", err)
	}
	c.self = next
	c.mu.Unlock()
	if same(old, next) {
		return nil
	}
	c.changes.add(c.Self())
	poke(c.spread)
	return nil
}

// Remove makes a node that has failed one that left, for this node: nothing waits for it
// or looks for it any more. It joins as ever when it is there again. A node that is there cannot
// be removed; one that left already, or that is not known, is as it should be.
func (c *Cluster) Remove(id member.ID) error {
	e, known := c.table.get(id)
	switch {
	case id == c.Self().ID:
		return errors.New("a node cannot remove itself")
	case known && e.present():
		return fmt.Errorf("%s is still running; stop it, or drain it, instead", e.m.Name)
	}
	c.table.remove(id)
	c.memory.drop(id)
	return nil
}

// SecretsChanged takes over the secrets that the identity knows now, and tells the others
// which they are.
func (c *Cluster) SecretsChanged() error {
	if err := c.keys.follow(c.cfg.Identity); err != nil {
		return fmt.Errorf("cluster: %w", err)
	}
	poke(c.spread)
	return nil
}

// Without are the other nodes that are present and have not said that they know a secret.
func (c *Cluster) Without(key identity.KeyID) []member.Member {
	var out []member.Member
	for _, e := range c.table.present() {
		if !slices.Contains(e.keys, key) {
			out = append(out, e.m)
		}
	}
	return out
}

// meta is what this node says of itself now.
func (c *Cluster) meta() meta {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.metaOf(c.self, c.leaving)
}

func (c *Cluster) metaOf(m member.Member, leaving bool) meta {
	return meta{
		Name: m.Name, Version: m.Version, Role: m.Role, Draining: m.State == member.Draining, Leaving: leaving,
		Peer: m.Peer, API: m.API, Started: m.Started, Process: c.process(), Keys: c.keys.known(),
	}
}

// update has gossip carry what this node says of itself, and waits until it begins to.
// memberlist reads its own entry there without a lock: one goroutine at a time.
func (c *Cluster) update(within time.Duration) error {
	c.updating.Lock()
	defer c.updating.Unlock()
	return c.list().UpdateNode(within)
}

// spreadLoop has gossip carry what this node says of itself.
func (c *Cluster) spreadLoop() {
	for {
		select {
		case <-c.spread:
			if err := c.update(2 * c.cfg.Pace); err != nil {
				c.log.Debug("gossip: an update is delayed", "error", err)
			}
		case <-c.ctx.Done():
			return
		}
	}
}

// tableChanged is called for each change of another node, at times under memberlist's
// lock: it only leaves notes for goroutines of this package.
func (c *Cluster) tableChanged(m member.Member) {
	switch e, known := c.table.get(m.ID); {
	case known && e.present():
		c.memory.note(m.ID, m.Name, e.gossip)
		for _, kind := range []string{"in/", "lost/", fmt.Sprintf("told/%d/", codeUnreachable)} {
			c.problems.clear(kind + string(m.ID)) // refusals from before it, or this node, moved
		}
	case m.State == member.Left:
		c.memory.left(m.ID)
	case known:
		poke(c.failed)
	}
	c.changes.add(m)
	poke(c.wake)
}

// tell hands on a member as it is now, which may be newer than the change that is told.
func (c *Cluster) tell(m member.Member) {
	if now, known := c.Member(m.ID); known {
		m = now
	}
	c.cfg.Changed(m)
}

// poke leaves a note in a channel of one slot.
func poke(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}
