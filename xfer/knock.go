package xfer

import (
	"context"
	"errors"
	"net"
	"time"

	"tandem/cluster/member"
	"tandem/internal/platform"
)

// A program that has ended leaves QUIC silent, but its host refuses TCP at the same port.
// So silence of a peer is looked into by a TCP connection that says nothing. A firewall may
// refuse TCP, too: it counts only where TCP was answered before, or QUIC stays silent.
const (
	knockAfter   = 200 * time.Millisecond // without an answer by QUIC to a new connection
	knockGrace   = time.Second            // that QUIC still gets where TCP is refused
	knockSilence = 250 * time.Millisecond // for which a peer has owed the answer to a ping
	knockLimit   = 250 * time.Millisecond // for an answer by TCP
	knocksMax    = 5                      // to find out whether a peer answers TCP
	endedTerm    = 10 * time.Second       // for which an end is remembered
)

// errNobody is why a connection by QUIC is lost or cannot be made.
var errNobody = errors.New("nothing listens at that address")

// knock tells whether TCP is answered at an address, and whether it is refused; neither, if
// nothing comes back in time.
func (l *Link) knock(ctx context.Context, addr string) (answered, refused bool) {
	d := net.Dialer{Timeout: knockLimit, Control: platform.FailFast}
	c, err := l.cfg.Network.DialTCP(ctx, &d, addr)
	if err == nil {
		c.Close()
	}
	return err == nil, errors.Is(err, platform.ErrRefused)
}

// ended tells whether the program of a peer has, which has been silent for some time. Only
// connections for control ask: TCP tells by itself, and those for data end with them.
func (c *conn) ended(now time.Time, silent time.Duration) bool {
	c.mu.Lock()
	known := c.door
	ask := known && silent > knockSilence || !known && c.knocks < knocksMax
	if c.kind != QUIC || c.lane != controlLane || !ask || now.Sub(c.knocked) < c.keepAlive {
		c.mu.Unlock()
		return false
	}
	c.knocked = now
	c.mu.Unlock()
	answered, refused := c.link.knock(c.ctx, c.sess.remote().String())
	if known {
		return refused
	}
	c.mu.Lock()
	c.door = answered
	if c.knocks++; refused {
		c.knocks = knocksMax
	}
	c.mu.Unlock()
	if answered || refused {
		c.link.mu.Lock()
		if p := c.link.peers[c.peer]; p != nil { // else it was dropped meanwhile
			p.udpOnly = refused
		}
		c.link.mu.Unlock()
	}
	return false
}

// bury ends all connections to the life of a peer that c is to, and remembers where it was.
func (l *Link) bury(c *conn) {
	var conns []*conn
	l.mu.Lock()
	if p := l.peers[c.peer]; p != nil { // else it was dropped meanwhile
		p.ended, p.endedAt = c.sess.remote().String(), time.Now()
		conns = p.endLocked(func(other *conn) bool { return other.theirs.Instance == c.theirs.Instance })
	}
	l.mu.Unlock()
	for _, c := range append(conns, c) { // once is enough
		c.fail(c.lostBecause("its process has exited", errNobody), nil)
	}
}

// whileHeard is ctx for an attempt to connect by QUIC; it ends early, with errNobody, where
// no program listens. The caller calls done.
func (l *Link) whileHeard(ctx context.Context, to member.ID, addr string) (_ context.Context, done func()) {
	l.mu.Lock()
	known := l.peers[to]
	udpOnly := known != nil && known.udpOnly
	l.mu.Unlock()
	if udpOnly {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() { // done waits for it
		defer close(ended)
		timer := time.NewTimer(knockAfter)
		defer timer.Stop()
		for again := false; ; again = true {
			select {
			case <-timer.C:
			case <-ctx.Done():
				return
			}
			if _, refused := l.knock(ctx, addr); !refused {
				return
			}
			if again {
				cancel(errNobody)
				return
			}
			timer.Reset(knockGrace)
		}
	}()
	return ctx, func() {
		cancel(nil)
		<-ended
	}
}
