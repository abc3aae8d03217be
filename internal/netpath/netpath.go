// Package netpath chooses the fastest network to each peer, and provides TCP connections that
// follow that choice without losing a byte.
//
// A peer's primary path leads to the address that it advertises in gossip. It is always the
// fallback. Each other address of the peer that lies in a subnet of this machine is a candidate
// (addresses.go). A candidate is up while the peer's certificate answers there (watch.go), and is
// chosen by its measured rate (choose.go). A connection from Dial moves to the chosen path and
// repeats what the peer has not acknowledged (conn.go). docs/wire.md has the protocol.
//
// Each candidate has one goroutine, and each connection up to two. Close ends and awaits them.
package netpath

import (
	"context"
	"crypto/tls"
	"net/netip"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/activity"
	"tandem/internal/sockets"
)

// Config is what Paths needs.
type Config struct {
	// Restricted keeps the node to its primary paths, in both directions.
	Restricted bool
	// Primary returns the host:port that a peer advertises, or nothing while it must not be dialled.
	Primary func(member.ID) []string
	// ClientTLS accepts only the given peer.
	ClientTLS func(member.ID) *tls.Config
	Network   sockets.Network   // nil: the operating system
	Activity  *activity.Monitor // may be nil
}

// Paths holds this node's paths to all its peers.
type Paths struct {
	cfg    Config
	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu       sync.Mutex
	local    []sockets.Interface
	listed   time.Time // when local was read
	peers    map[member.ID]*peer
	accepted map[connKey]*conn
	serving  map[member.ID]int // requests and accepted connections
	changed  chan struct{}     // closed and replaced when a path comes, goes or is chosen
}

// peer is a member that has reported its addresses. It is guarded by Paths.mu.
type peer struct {
	addrs      []netip.Addr
	primary    path
	candidates []*path
	chosen     *path // nil: the primary path
	flapping   flapping
}

// path is one address of a peer. It is guarded by Paths.mu.
type path struct {
	addr    netip.AddrPort // constant; zero for the primary path
	weight  float64        // of its rate against the primary path's
	stop    context.CancelFunc
	retry   signal // ends the pause before the next try
	up      bool
	upSince time.Time  // when it last came up; zero if it never did
	problem error      // why it is not
	rates   [2]float64 // the last measurements in bytes/s, newest first
	rtt     time.Duration
}

// New returns Paths that knows no peer.
func New(cfg Config) *Paths {
	cfg.Network = sockets.OrSystem(cfg.Network)
	ps := &Paths{cfg: cfg, peers: map[member.ID]*peer{}, accepted: map[connKey]*conn{}, serving: map[member.ID]int{}, changed: make(chan struct{})}
	ps.ctx, ps.cancel = context.WithCancel(context.Background())
	return ps
}

// Close ends all connections and goroutines.
func (ps *Paths) Close() {
	ps.mu.Lock()
	ps.cancel()
	ps.mu.Unlock()
	ps.tasks.Wait()
}

// goLocked starts a goroutine that Close waits for, and reports whether it did.
func (ps *Paths) goLocked(task func()) bool {
	if ps.ctx.Err() != nil {
		return false
	}
	ps.tasks.Go(task)
	return true
}

// State is a snapshot of the paths to one peer.
type State struct {
	// Movable says that the peer accepts connections from Dial.
	Movable bool
	// Chosen is the candidate in use. It is zero while the primary path is.
	Chosen netip.AddrPort
	// Rate, in bytes/s, and RTT are those of the path in use; 0 if it was never compared.
	Rate float64
	RTT  time.Duration
	// Unmeasured says that a candidate waits for Compare.
	Unmeasured bool
	// Doubtful says that a candidate has lost its only comparison, or that the last two disagree.
	Doubtful bool
	// Changed is closed when the state may have changed.
	Changed <-chan struct{}
}

// State returns the current state. Nil Paths have only primary paths.
func (ps *Paths) State(id member.ID) State {
	if ps == nil {
		return State{}
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.peers[id]
	if p == nil {
		return State{Changed: ps.changed}
	}
	used := p.used()
	lostOnce := slices.ContainsFunc(p.candidates, func(c *path) bool { return c.up && c != used && c.rates[1] == 0 })
	return State{Movable: true, Chosen: used.addr, Rate: used.rate(), RTT: used.rtt, Changed: ps.changed,
		Unmeasured: slices.ContainsFunc(p.candidates, func(c *path) bool { return c.up && c.rate() == 0 }),
		Doubtful:   lostOnce || p.fastest((*path).lastRate) != p.chosen}
}

// Changed returns a channel that is closed when the State of any peer may have changed.
func (ps *Paths) Changed() <-chan struct{} { return ps.State("").Changed }

// primary must be called without the lock, since it calls out.
func (ps *Paths) primary(id member.ID) (netip.AddrPort, bool) {
	addrs := ps.cfg.Primary(id)
	if len(addrs) == 0 {
		return netip.AddrPort{}, false
	}
	addr, err := netip.ParseAddrPort(addrs[0])
	return addr, err == nil
}
