// Package mesh connects a node to its cluster: it starts and stops the peer link, gossip and
// Raft, and carries Raft over the link.
package mesh

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster"
	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/internal/netpath"
	"tandem/internal/platform"
	"tandem/internal/presence"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/proc"
	"tandem/xfer"
)

// Mesh is this node's connections to the cluster. A node whose ports are taken serves alone,
// with a Mesh that never opens.
type Mesh struct {
	// Set by Open. Peer services and the callbacks of Options may use them; others check IsOpen.
	Link   *xfer.Link
	Paths  *netpath.Paths
	Gossip *cluster.Cluster
	Quorum *quorum.Quorum
	Opened time.Time

	env      *proc.Env
	name     func(member.ID) string
	open     atomic.Bool
	ready    chan struct{} // closed once Open has succeeded or failed
	rafts    chan net.Conn // Raft streams that peers opened
	over     chan struct{} // closed when no more of them are accepted
	overOnce sync.Once

	sleepers atomic.Pointer[map[member.ID]Sleeper]
	gone     func(member.ID) bool

	sleepersChanged func()

	wake     func(context.Context, ...member.ID) error
	retired  atomic.Bool // this node has announced its sleep
	offline  atomic.Bool // and has disconnected
	draining drainReasons
}

// New returns a Mesh that is not open yet.
func New(env *proc.Env) *Mesh {
	return &Mesh{env: env, rafts: make(chan net.Conn), ready: make(chan struct{}), over: make(chan struct{})}
}

// Options are what this node offers to the cluster, and who learns of changes in it.
type Options struct {
	Identity *identity.Identity
	Role     member.Role
	APIAddr  string
	APIURL   func(plain string) string // the HTTPS form of an http:// URL, if the node serves HTTPS
	Services []map[string]xfer.Handler
	Guest    func(ctx context.Context, conn net.Conn, secure bool) // see cluster.Config
	HadKey   func(id string) bool                                  // likewise
	Newcomer func(address, name string)                            // likewise

	Name          func(member.ID) string // for events
	Gone          func(member.ID) bool   // see quorum.Config
	MemberChanged func(member.Member)
	// SleepersChanged must not block. Members lists a node as asleep until some time after gossip has seen it return.
	SleepersChanged func()
	Committed       func(quorum.State)
	Wake            func(context.Context, ...member.ID) error // nodes that sleep
}

// Open binds the cluster ports and starts gossip and Raft. After a *PortsTakenError the node
// can serve alone.
func (ms *Mesh) Open(o Options) error {
	env, cfg, self := ms.env, &ms.env.Config, member.ID(ms.env.ID)
	ms.Opened, ms.name, ms.wake, ms.gone = time.Now(), o.Name, o.Wake, o.Gone
	ms.sleepersChanged = o.SleepersChanged
	ready := sync.OnceFunc(func() { close(ms.ready) })
	defer ready()

	handlers := map[string]xfer.Handler{serviceRaft: ms.whenReady(ms.serveRaft), serviceForward: ms.whenReady(ms.serveForward)}
	for _, services := range o.Services {
		for name, serve := range services {
			handlers[name] = ms.whenReady(serve)
		}
	}
	var err error
	reset := o.Identity.Derive("tandem reset key 1 " + env.ID)
	ms.Paths = netpath.New(netpath.Config{Restricted: hasOneAddress(*cfg), Primary: ms.addresses, ClientTLS: o.Identity.ClientTLS, Network: cfg.Network, Activity: env.Activity})
	link := xfer.Config{Self: self, Identity: LinkIdentity{o.Identity}, Listen: cfg.Peer, Address: ms.addresses, Logger: env.Log, Cluster: o.Identity.ClusterKeyID, Program: env.Version,
		ResetKey: &reset, Handlers: handlers, Activity: env.Activity, Network: cfg.Network, Paths: ms.Paths}
	if ms.Link, err = xfer.Listen(link); err != nil {
		return ms.orPortsTaken("--peer", cfg.Peer, config.DefaultPeer, err)
	}
	changed := func(m member.Member) {
		<-ms.ready
		o.MemberChanged(m)
	}
	_, port, _ := net.SplitHostPort(remapped(*cfg, "peer", ms.Link.Addr()))
	gossip := cluster.Config{Self: member.Member{ID: self, Name: cfg.Name, Version: env.Version, Role: o.Role, State: member.Alive, Peer: []string{":" + port}, API: o.APIURL(advertisedURL(remapped(*cfg, "listen", o.APIAddr))), Started: config.Clock(*cfg)()},
		Identity: o.Identity, Bind: cfg.Gossip, Advertise: cfg.Advertise, AdvertisePort: config.AdvertisedPort(*cfg, "gossip"), Join: cfg.Join, DataDir: cfg.DataDir, Logger: env.Log, Changed: changed, DeadAfter: cfg.DeadAfter, Announce: true, Asleep: ms.announced, Guest: o.Guest,
		Activity: env.Activity, Network: cfg.Network, Now: cfg.WallClock, HadKey: o.HadKey, Newcomer: o.Newcomer}
	if ms.Gossip, err = cluster.Start(gossip); err != nil {
		ready()
		flag := "--gossip"
		if bad, ok := errors.AsType[*cluster.AddressError](err); ok && bad.What == "advertised address" {
			flag = "--advertise"
		}
		return errors.Join(ms.orPortsTaken(flag, cfg.Gossip, config.DefaultGossip, err), ms.shutdown())
	}
	if ms.Quorum, err = quorum.Start(ms.quorumConfig()); err != nil {
		ready() // changed waits for it, and shutdown for changed
		return errors.Join(fmt.Errorf("the cluster's Raft state: %w", err), ms.shutdown())
	}
	ms.rememberJoin()
	ms.open.Store(true)
	ms.Quorum.Watch(o.Committed)
	return nil
}

// IsOpen reports whether Open has succeeded. It stays true after Close.
func (ms *Mesh) IsOpen() bool { return ms.open.Load() }

// AwaitsCode reports whether the node is alone until its code is entered on a member.
func (ms *Mesh) AwaitsCode() bool { return ms.IsOpen() && ms.Gossip.AwaitsCode() }

const roundTrips = 5

// LinkIdentity is an identity as the link wants it.
type LinkIdentity struct{ *identity.Identity }

// PortsTakenError says that another program has the ports for other nodes, and that nobody
// asked for those.
type PortsTakenError struct{ err error }

// leaveTime bounds the attempt to take this node out of the voters.
const leaveTime = 3 * time.Second

// whenReady serves what others ask for once this node is one of them: the port is open
// before.
func (ms *Mesh) whenReady(serve xfer.Handler) xfer.Handler {
	return func(ctx context.Context, s *xfer.Stream) error {
		select {
		case <-ms.ready:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if !ms.IsOpen() {
			return proc.ErrStopping // it could not become one
		}
		return serve(ctx, s)
	}
}

// advertisedURL is where people on other machines find this node's page; "" if they cannot.
// Without a host it is at each of its addresses.
func advertisedURL(addr string) string {
	if config.IsLoopback(addr) {
		return ""
	}
	return "http://" + strings.NewReplacer("[::]", "", "0.0.0.0", "").Replace(addr)
}

// WebURL is the advertisedURL of a member with the address that other nodes know it by: names
// may mean nothing to the machine of a client.
func WebURL(m member.Member) string {
	scheme, port, everywhere := strings.Cut(m.API, "://:")
	if !everywhere || len(m.Peer) == 0 {
		return m.API
	}
	host, _, err := net.SplitHostPort(m.Peer[0])
	if err != nil {
		return ""
	}
	return scheme + "://" + net.JoinHostPort(host, port)
}

// GossipAddr is where other nodes join this one, after Listening; "" if they cannot.
func (ms *Mesh) GossipAddr() string {
	if !ms.IsOpen() {
		return ""
	}
	addr, _ := ms.Gossip.GossipAddr(member.ID(ms.env.ID))
	return addr.String()
}

// RoundTrip is the shortest of some: any other work on either machine adds to one.
func RoundTrip(ctx context.Context, link *xfer.Link, id member.ID) (time.Duration, error) {
	best, err := link.Probe(ctx, id)
	for range roundTrips - 1 {
		if err != nil {
			return 0, err
		}
		var rtt time.Duration
		rtt, err = link.Probe(ctx, id)
		best = min(best, rtt)
	}
	return best, err
}

// Require returns the error for a cluster operation on a node that serves alone, or nil.
func (ms *Mesh) Require() error {
	if !ms.IsOpen() {
		return contract.Busy(http.StatusServiceUnavailable, time.Minute, "this node is in no cluster: its cluster ports are in use; choose others with --gossip and --peer")
	}
	return nil
}

func (LinkIdentity) PeerID(s tls.ConnectionState) (member.ID, error) { return identity.PeerID(s) }

func (e *PortsTakenError) Error() string {
	return fmt.Sprintf("no other node can join this one: %v; choose other ports with --gossip and --peer", e.err)
}

// orPortsTaken tells a taken port that nobody asked for from other failures.
func (ms *Mesh) orPortsTaken(flag, addr, standard string, err error) error {
	err = fmt.Errorf("%s: %w", flag, err)
	if addr == standard && len(ms.env.Config.Join) == 0 && errors.Is(err, platform.ErrAddressInUse) {
		return &PortsTakenError{err}
	}
	return err
}

// Drain tells the others to give this node nothing new.
func (ms *Mesh) Drain() {
	if err := ms.SetDraining("shutdown", true); err != nil {
		ms.env.Log.Info("cannot notify the other nodes of this shutdown", "error", err)
	}
}

// Close leaves the cluster and ends all that was begun.
func (ms *Mesh) Close() error {
	if !ms.IsOpen() {
		return nil
	}
	return ms.shutdown()
}

func (ms *Mesh) shutdown() error {
	ctx, cancel := context.WithTimeout(context.Background(), proc.CloseTimeout)
	defer cancel()
	var errs []error
	if ms.Quorum != nil && !ms.offline.Load() {
		leave, cancel := context.WithTimeout(ctx, leaveTime)
		if err := ms.Quorum.Suspend(leave); err != nil {
			ms.env.Log.Info("cannot remove this node from the Raft voters", "error", err)
		}
		cancel()
	}
	if ms.Gossip != nil {
		ms.Gossip.Leave(ctx)
	}
	if ms.Quorum != nil {
		errs = append(errs, ms.Quorum.Close(ctx))
	}
	if ms.Gossip != nil {
		errs = append(errs, ms.Gossip.Close())
	}
	if ms.Link != nil {
		errs = append(errs, ms.Link.Close(ctx))
		ms.Paths.Close()
	}
	return errors.Join(errs...)
}

// addresses are where the link finds a node. A sleeping one is not dialled: some network cards wake
// on any packet.
func (ms *Mesh) addresses(id member.ID) []string {
	if ms.Gossip == nil || ms.offline.Load() {
		return nil
	}
	m, _ := ms.Gossip.Member(id)
	if !presence.Of(m.State).Responds && ms.announced(id) {
		return nil
	}
	return m.Peer
}
