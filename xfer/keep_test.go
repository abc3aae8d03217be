package xfer

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/activity"
)

// silentSession is a transport over which nothing has arrived since it was made.
type silentSession struct {
	session
	since time.Time
}

func (silentSession) ours(uint64) bool        { return true }
func (silentSession) close(*frame, rawStream) {}
func (silentSession) remote() net.Addr        { return &net.UDPAddr{} }
func (s silentSession) heard() time.Time      { return s.since }

type idleStream struct{ rawStream }

func (idleStream) id() uint64                       { return 0 }
func (idleStream) SetReadDeadline(time.Time) error  { return nil }
func (idleStream) SetWriteDeadline(time.Time) error { return nil }

// With the default timings, a silent peer is lost at the first check after 3.5 s. Bulk lanes
// wait longer. The tests with sockets check only that silence is what ends a connection.
func TestSilenceDeadline(t *testing.T) {
	for _, kind := range []Transport{QUIC, TCP} {
		for n, want := range map[lane]time.Duration{controlLane: 3750 * time.Millisecond, lanesMax: bulkPatience * 3750 * time.Millisecond} {
			synctest.Test(t, func(t *testing.T) {
				l := &Link{cfg: Config{Timings: Timings{}.withDefaults()}, ctx: t.Context()}
				start := time.Now()
				c := newConn(l, nodeID(2), kind, n, silentSession{since: start}, idleStream{}, true, hello{Idle: time.Hour})
				c.knocks = knocksMax // no socket is opened
				c.keep()
				wantSilence(t, context.Cause(c.ctx))
				if took := time.Since(start); took != want {
					t.Errorf("%s, lane %d: lost after %v, want %v", kind, n, took, want)
				}
			})
		}
	}
}

// wantSilence checks that the pings ended a connection, not a later timeout of the transport.
func wantSilence(t *testing.T, err error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "it was silent for") {
		t.Errorf("got %v, want a peer lost by its silence", err)
	}
}

// At rest a peer is pinged rarely and owes nothing. After work arrives, its silence ends the
// connection one check later than if it had begun then.
func TestPingsAtRest(t *testing.T) {
	for _, kind := range []Transport{QUIC, TCP} {
		synctest.Test(t, func(t *testing.T) {
			m := activity.New()
			l := &Link{cfg: Config{Timings: Timings{}.withDefaults(), Activity: m}, ctx: t.Context()}
			sess := answeringSession{last: new(atomic.Pointer[time.Time])}
			c := newConn(l, nodeID(2), kind, controlLane, sess, idleStream{}, true, hello{Idle: time.Hour})
			c.knocks = knocksMax
			var pings atomic.Uint64
			answers, freeze := context.WithCancel(t.Context())
			go func() {
				for {
					select {
					case <-c.awake:
						sess.last.Store(new(time.Now()))
						c.onPong(pings.Add(1))
					case <-answers.Done():
						return
					}
				}
			}()
			go c.keep()
			time.Sleep(time.Minute + 20*time.Second)
			before := pings.Load()
			time.Sleep(10 * time.Minute)
			if got := pings.Load() - before; got != 20 || c.suspect(time.Now()) {
				t.Errorf("%s: %d pings in ten minutes, want 20; suspect: %t", kind, got, c.suspect(time.Now()))
			}
			freeze()
			synctest.Wait()
			defer m.Hold()()
			start := time.Now()
			<-c.ctx.Done()
			wantSilence(t, context.Cause(c.ctx))
			if took := time.Since(start); took <= c.deadAfter || took > 4*time.Second {
				t.Errorf("%s: lost after %v", kind, took)
			}
		})
	}
}

// answeringSession is a transport over which something arrived at the time in last.
type answeringSession struct {
	silentSession
	last *atomic.Pointer[time.Time]
}

func (s answeringSession) heard() time.Time { return *s.last.Load() }
