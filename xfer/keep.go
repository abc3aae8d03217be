package xfer

import (
	"context"
	"fmt"
	"time"

	"tandem/internal/activity"
)

// keep pings the peer and ends the connection when it is silent, or soon if its program has
// ended. Pings are longer than a packet: where a path has begun to drop large packets they
// are lost, too, and the connection makes place for a new one that finds out the size again.
func (c *conn) keep() {
	tick := c.keepAlive / 4
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	c.ping(pingBytes, nil)
	last := time.Now()
	c.ended(last, 0) // it learns whether the peer answers TCP
	for {
		if c.rest() {
			ticker.Reset(tick)
			last = time.Now()
		}
		select {
		case <-ticker.C:
		case <-c.ctx.Done():
			return
		}
		now := time.Now()
		if now.Sub(last) > max(c.deadAfter/2, 2*tick) {
			c.forgive(now) // this process did not run; the peer is not to blame
		}
		last = now
		silent := c.silence(now)
		if silent > c.deadAfter {
			c.fail(c.lostBecause(fmt.Sprintf("it was silent for %v", silent.Round(time.Millisecond)), nil), nil)
			return
		}
		if c.ended(now, silent) {
			c.link.bury(c)
			return
		}
		c.mu.Lock()
		due := now.Sub(c.lastPing) >= c.keepAlive
		c.mu.Unlock()
		if due {
			c.ping(pingBytes, nil)
		}
	}
}

// rest suspends the pings while no node has work, and reports whether it did. It then sends one
// small ping, unless work has ended the rest. A connection for data is pinged by its dialler only.
func (c *conn) rest() bool {
	s := c.link.cfg.Activity.State()
	c.mu.Lock()
	resting := s.Resting && len(c.pings) == 0
	c.resting = resting
	c.mu.Unlock()
	if !resting {
		return false
	}
	var due <-chan time.Time
	if c.lane == controlLane || c.dialled {
		due = time.After(activity.UntilNext(c.lane.patience(c.link.cfg.Timings.Rest)))
	}
	select {
	case <-due:
		c.ping(0, nil)
	case <-s.Changed:
	case <-c.ctx.Done():
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.resting, c.floor = false, time.Now()
	return true
}

// silence is for how long the peer has owed a sign of life. With QUIC pings pass
// data, and small packets prove nothing about large ones: for control only answers
// count. Else everything that comes counts, and answers have patience times as long:
// TCP delivers in order and may have much in its buffers; and on a QUIC connection for
// data, streams that nobody reads here may use up its window, which answers need, too.
func (c *conn) silence(now time.Time) time.Duration {
	const patience = 4
	var heard time.Time
	if c.kind != QUIC || c.lane != controlLane {
		heard = c.sess.heard()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.resting {
		return 0
	}
	owed := now
	for _, p := range c.pings {
		if p.sent.Before(owed) {
			owed = p.sent
		}
	}
	if owed.Before(c.floor) {
		owed = c.floor
	}
	if heard.IsZero() {
		return now.Sub(owed)
	}
	if heard.Before(c.floor) {
		heard = c.floor
	}
	return max(now.Sub(heard), now.Sub(owed)/patience)
}

func (c *conn) forgive(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.floor = now
}

// suspect tells whether new streams should avoid the connection.
func (c *conn) suspect(now time.Time) bool {
	return c.silence(now) > max(min(c.link.cfg.Timings.Suspect, c.deadAfter/2), c.keepAlive*3/2)
}

// ping sends a ping; its answer goes to answered, if that is not nil.
func (c *conn) ping(size int, answered chan time.Duration) (nonce uint64) {
	c.mu.Lock()
	c.nonce++
	nonce = c.nonce
	c.lastPing = time.Now()
	c.pings[nonce] = &ping{sent: c.lastPing, answered: answered}
	c.mu.Unlock()
	c.enqueue(func() error {
		f := frame{Type: framePing, Nonce: nonce}
		f.Pad = max(0, size-frameHeadBytes-8)
		return c.write(f)
	})
	return nonce
}

func (c *conn) onPong(nonce uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.pings[nonce]
	if p == nil {
		return
	}
	delete(c.pings, nonce)
	rtt := max(time.Since(p.sent), time.Microsecond) // 0 means unknown, and the clock of Windows is coarse
	if c.rtt == 0 {
		c.rtt = rtt
	}
	c.rtt += (rtt - c.rtt) / 8
	if p.answered != nil {
		p.answered <- rtt
	}
}

// probe measures one round trip.
func (c *conn) probe(ctx context.Context) (time.Duration, error) {
	answered := make(chan time.Duration, 1)
	c.ping(0, answered)
	select {
	case rtt := <-answered:
		return rtt, nil
	case <-ctx.Done():
		return 0, fmt.Errorf("probe node %s: %w", c.peer.Short(), context.Cause(ctx))
	case <-c.ctx.Done():
		return 0, context.Cause(c.ctx)
	}
}
