package xfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
)

// peer is what the link knows of one other node; guarded by Link.mu.
type peer struct {
	id       member.ID
	conns    []*conn // for control
	dialling *attempt
	changed  chan struct{} // closed and replaced with each new connection for control

	bulk       map[bulkKey]*bulkLane // for data, that this node dials
	bulkIn     []*conn               // for data, that the peer dialled
	bulkFailed map[Transport]bulkFailure

	retired []*conn // for both, that get no new streams from here and end soon

	quicFails   int       // in a row, where TCP did not fail
	quicNext    time.Time // not before it
	quicError   string
	lastError   string
	lastErrorAt time.Time
	dialError   error     // of the last dial, if there has been no control connection since
	dialFailing time.Time // when the first dial of that series failed
	ended       string    // address at which its program had ended
	endedAt     time.Time
	udpOnly     bool // TCP was refused while QUIC worked
}

// attempt is a dial in progress, shared by all who wait for it.
type attempt struct {
	done chan struct{}
	err  error // readable after done
}

// PeerStatus is how the link to one peer is.
type PeerStatus struct {
	ID          member.ID
	Transport   Transport      // of new streams; "" without a connection
	Addr        string         // where the peer is reached now
	RTT         time.Duration  // smoothed; 0 until it is known
	Streams     map[string]int // open ones by service, of both sides and all connections
	Connections int
	Since       time.Time // of the connection
	Version     uint16    // of the wire
	Program     string    // the peer's version of the program
	Fallback    string    // a sentence, if TCP is used because QUIC does not connect
	LastError   string
	LastErrorAt time.Time
	Bulk        []BulkStatus // connections for data

	// Unreachable is why this node cannot connect to the peer's port, or nil. The control
	// connection may work all the same.
	Unreachable      error
	UnreachableSince time.Time
}

// peerLocked finds or makes the entry of a peer.
func (l *Link) peerLocked(id member.ID) *peer {
	p := l.peers[id]
	if p == nil {
		p = &peer{id: id, changed: make(chan struct{}), bulk: map[bulkKey]*bulkLane{}, bulkFailed: map[Transport]bulkFailure{}}
		l.peers[id] = p
	}
	return p
}

// diallingLocked tells whether an attempt is in progress. It puts its connection into
// this entry: in another one it could push out a connection that nobody would close.
func (p *peer) diallingLocked() bool {
	for _, b := range p.bulk {
		if b.dialling != nil {
			return true
		}
	}
	return p.dialling != nil
}

// bestLocked is the connection for new streams: both ends order them in the same
// way, so the others can be retired. Suspects are passed over.
func (p *peer) bestLocked(now time.Time) *conn {
	for _, c := range p.rankedLocked() {
		if c.ctx.Err() == nil && !c.suspect(now) {
			return c
		}
	}
	return nil
}

func (p *peer) rankedLocked() []*conn {
	return slices.SortedFunc(slices.Values(p.conns), func(a, b *conn) int {
		return cmp.Or(cmp.Compare(rank(a.kind), rank(b.kind)), cmp.Compare(b.stamp, a.stamp), cmp.Compare(a.dialler(), b.dialler()))
	})
}

func rank(t Transport) int {
	if t == QUIC {
		return 0
	}
	return 1
}

// dialler is who made the connection.
func (c *conn) dialler() member.ID {
	if c.dialled {
		return c.link.cfg.Self
	}
	return c.peer
}

// connection returns a connection of a peer and makes one if there is none. Many may
// wait for the same attempt, each with its own context.
func (l *Link) connection(ctx context.Context, to member.ID) (*conn, error) {
	if to == l.cfg.Self {
		return l.loop, nil
	}
	var failed error
	for {
		l.mu.Lock()
		if l.closed {
			l.mu.Unlock()
			return nil, ErrClosed
		}
		p := l.peerLocked(to)
		if c := p.bestLocked(time.Now()); c != nil { // a suspect, too, that was heard while a dial failed
			l.mu.Unlock()
			return c, nil
		}
		if failed != nil {
			l.mu.Unlock()
			return nil, failed
		}
		dialling, changed := l.dialLocked(p), p.changed
		l.mu.Unlock()
		select {
		case <-dialling.done:
			failed = dialling.err
		case <-changed: // the peer was faster
		case <-ctx.Done():
			return nil, fmt.Errorf("connect to node %s: %w", to.Short(), context.Cause(ctx))
		}
	}
}

// dialLocked begins an attempt to connect, unless there is one. The link is open.
func (l *Link) dialLocked(p *peer) *attempt {
	if p.dialling == nil {
		a := &attempt{done: make(chan struct{})}
		p.dialling = a
		l.wg.Go(func() { l.connect(p, a) })
	}
	return p.dialling
}

// connect is the goroutine of one attempt.
func (l *Link) connect(p *peer, a *attempt) {
	defer close(a.done)
	c, err := l.dial(l.ctx, p)
	if err == nil {
		err = l.adopt(c)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	p.dialling = nil
	if err != nil {
		if l.closed {
			err = ErrClosed
		}
		a.err = err
		p.lastError, p.lastErrorAt = err.Error(), time.Now()
		if len(p.conns) == 0 {
			if p.dialError == nil {
				p.dialFailing = p.lastErrorAt
			}
			p.dialError = err
		}
	}
}

// unreachableLocked returns PeerStatus.UnreachableSince and Unreachable. A control connection proves nothing,
// even one dialled from here: the peer's own packets may have opened a path through its NAT.
func (p *peer) unreachableLocked() (time.Time, error) {
	tcp, quic := p.bulkFailed[TCP], p.bulkFailed[QUIC]
	if len(p.conns) == 0 {
		return p.dialFailing, p.dialError
	}
	if tcp.err == nil || quic.err == nil || slices.ContainsFunc(p.allLocked(), func(c *conn) bool { return c.dialled && c.lane != controlLane }) {
		return time.Time{}, nil
	}
	return tcp.since, tcp.err
}

// adopt puts a connection into the pool and starts it. Those to an earlier life of
// the peer end.
func (l *Link) adopt(c *conn) error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		c.fail(ErrClosed, &frame{Type: frameBye, Code: CodeClosing, Text: "the node shuts down"})
		return ErrClosed
	}
	if err := l.cfg.Identity.ServerTLS().VerifyConnection(c.secured); err != nil { // Renew came between
		l.mu.Unlock()
		c.fail(err, nil)
		return err
	}
	p := l.peerLocked(c.peer)
	place := p.placeLocked
	if c.lane != controlLane {
		place = p.placeBulkLocked
	}
	stale := p.endLocked(func(old *conn) bool { return old.theirs.Instance != c.theirs.Instance })
	wasDown := p.quicFails > 1
	refused := place(c)
	recovered := wasDown && p.quicFails == 0
	l.mu.Unlock()
	for _, old := range stale {
		old.fail(old.lostBecause("it was restarted", nil), nil)
	}
	if refused != nil {
		c.fail(refused, &frame{Type: frameBye, Code: refused.Code, Text: refused.Text})
		return refused
	}
	if recovered {
		l.log.Info("QUIC connects again", "peer", c.peer, "addr", c.sess.remote().String())
	}
	if !c.start() {
		c.fail(ErrClosed, nil)
		return ErrClosed
	}
	l.log.Debug("peer connected", "peer", c.peer, "addr", c.sess.remote().String(), "transport", c.kind, "lane", c.lane, "dialled", c.dialled)
	return nil
}

// placeLocked puts a connection for control into its place, or refuses it.
func (p *peer) placeLocked(c *conn) *RefusedError {
	same, restarted := 0, false
	for _, old := range p.allLocked() {
		switch {
		case old.theirs.Instance != c.theirs.Instance:
			restarted = true
		case old.lane == controlLane:
			same++
		}
	}
	if same >= connsMax {
		return &RefusedError{Peer: c.peer, Addr: c.sess.remote().String(), Code: CodeBusy,
			Text: fmt.Sprintf("nodes %s and %s have %d connections already: use one of them", c.link.cfg.Self.Short(), c.peer.Short(), connsMax)}
	}
	p.conns = append(p.conns, c)
	p.dialError, p.dialFailing = nil, time.Time{}
	close(p.changed)
	p.changed = make(chan struct{})
	if c.kind == QUIC {
		p.quicFails, p.quicNext, p.quicError = 0, time.Time{}, ""
	}
	p.bulkAgainLocked(c, restarted)
	return nil
}

// retireLocked takes connections out of use that are to end soon, and returns them.
func (p *peer) retireLocked(which func(*conn) bool) (out []*conn) {
	for _, c := range p.allLocked() {
		if !slices.Contains(p.retired, c) && which(c) {
			out = append(out, c)
		}
	}
	gone := func(c *conn) bool { return slices.Contains(out, c) }
	p.conns, p.bulkIn = slices.DeleteFunc(p.conns, gone), slices.DeleteFunc(p.bulkIn, gone)
	for _, b := range p.bulk {
		if gone(b.conn) {
			b.conn = nil
		}
	}
	p.retired = append(p.retired, out...)
	return out
}

// endLocked returns connections that the caller ends now. It takes them out of use first:
// nobody gets the second while the first ends.
func (p *peer) endLocked(which func(*conn) bool) []*conn {
	p.retireLocked(which)
	return slices.DeleteFunc(p.allLocked(), func(c *conn) bool { return !which(c) })
}

// whyRedundant is the goodbye on a second connection to a peer, such as when both have dialled at once.
const whyRedundant = "another connection is used"

// wasRedundant reports whether either side has ended a connection for that reason, which is no fault.
func wasRedundant(err error) bool {
	lost, ok := errors.AsType[*PeerLostError](err)
	return ok && strings.HasSuffix(lost.Why, whyRedundant)
}

// forget takes a connection out of the pool.
func (l *Link) forget(c *conn, err error) {
	this := func(o *conn) bool { return o == c }
	l.mu.Lock()
	p := l.peers[c.peer]
	known := p != nil && slices.ContainsFunc(p.allLocked(), this)
	if known {
		p.retireLocked(this)
		p.retired = slices.DeleteFunc(p.retired, this)
		if c.lane == controlLane && !wasRedundant(err) {
			p.lastError, p.lastErrorAt = err.Error(), time.Now()
		}
	}
	l.mu.Unlock()
	if known && c.lane == controlLane {
		l.log.Debug("peer disconnected", "peer", c.peer, "err", err)
	}
}

// Peers says how the link to each peer is, sorted by id: those with a connection, and
// those to which one was tried.
func (l *Link) Peers() []PeerStatus {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	var out []PeerStatus
	for id, p := range l.peers {
		status := PeerStatus{ID: id, LastError: p.lastError, LastErrorAt: p.lastErrorAt, Connections: len(p.conns), Streams: map[string]int{}, Bulk: p.bulkLocked()}
		status.UnreachableSince, status.Unreachable = p.unreachableLocked()
		best := p.bestLocked(now)
		for _, c := range p.rankedLocked() {
			if best == nil {
				best = c
			}
		}
		for _, c := range p.allLocked() {
			if c.lane != lastingLane && !slices.Contains(p.conns, c) {
				continue
			}
			c.mu.Lock()
			for _, s := range c.streams {
				status.Streams[s.Service()]++
			}
			c.mu.Unlock()
		}
		if best != nil {
			best.mu.Lock()
			status.RTT = best.rtt
			best.mu.Unlock()
			status.Transport, status.Addr, status.Since = best.kind, best.sess.remote().String(), best.since
			status.Version, status.Program = best.version, best.theirs.Program
		}
		if p.quicFails > 0 && status.Transport != QUIC {
			status.Fallback = p.quicError
		}
		out = append(out, status)
	}
	slices.SortFunc(out, func(a, b PeerStatus) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// tend retires connections that nobody prefers and tries to get back to QUIC.
func (l *Link) tend() {
	ticker := l.cfg.Activity.NewTicker(min(l.cfg.Timings.Retire, l.cfg.Timings.Retry) / 8)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-l.ctx.Done():
			return
		}
		l.tendAt(time.Now())
	}
}

func (l *Link) tendAt(now time.Time) {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return
	}
	var retired []*conn
	for _, p := range l.peers {
		for _, b := range p.bulk {
			if b.conn != nil && b.conn.idleFor(now) >= l.cfg.Timings.RetireBulk {
				retired = append(retired, b.conn)
			}
		}
		for _, c := range p.retired {
			if c.lane != controlLane && c.dialled && c.idleFor(now) >= l.cfg.Timings.Retire {
				retired = append(retired, c)
			}
		}
		best := p.bestLocked(now)
		if best == nil {
			continue
		}
		ours := false
		for _, c := range p.conns {
			ours = ours || c.dialled
			if c != best && c.dialled && c.idleFor(now) >= l.cfg.Timings.Retire && now.Sub(best.since) >= l.cfg.Timings.Retire {
				retired = append(retired, c)
			}
		}
		if best.kind == TCP && ours && !l.cfg.TCPOnly && p.dialling == nil && now.After(p.quicNext) {
			p.quicNext = now.Add(l.cfg.Timings.Retry)
			l.wg.Go(func() { l.upgrade(p) })
		}
	}
	l.mu.Unlock()
	for _, c := range retired {
		why := whyRedundant
		if c.lane != controlLane {
			why = "it was not used for a while"
		}
		c.fail(c.lostBecause(why, nil), &frame{Type: frameBye, Code: CodeClosing, Text: why})
	}
}

// idleFor is for how long a connection has had no stream.
func (c *conn) idleFor(now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.streams) > 0 {
		return 0
	}
	return now.Sub(c.idleSince)
}
