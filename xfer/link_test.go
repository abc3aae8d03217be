package xfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/cluster/member"
)

// pairs runs a test over both transports between two nodes, of which the first
// reaches the second through a relay.
func pairs(t *testing.T, run runner, test func(t *testing.T, kind Transport, a, b *Link, r *relay)) {
	for _, kind := range []Transport{QUIC, TCP} {
		run(t, string(kind), func(t *testing.T) {
			book := &addressBook{}
			tcpOnly := func(c *Config) { c.TCPOnly = kind == TCP }
			b := startLink(t, 2, book, tcpOnly)
			r := startRelay(t, b.Addr())
			a := startLink(t, 1, book, tcpOnly)
			book.set(nodeID(2), r.addr())
			test(t, kind, a, b, r)
		})
	}
}

// call sends one message to the echo service and takes it back.
func call(from *Link, to member.ID, message []byte, d time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	s, err := from.OpenBound(ctx, to, "echo")
	if err != nil {
		return err
	}
	defer s.Close()
	wrote := make(chan error, 1)
	go func() { wrote <- WriteMessage(s, message) }()
	got, err := ReadMessage(s, MessageMax)
	if err := errors.Join(<-wrote, err); err != nil {
		return err
	}
	if !bytes.Equal(got, message) {
		return errors.New("other bytes came back")
	}
	return nil
}

func mustCall(t *testing.T, from *Link, to member.ID) {
	t.Helper()
	if err := call(from, to, []byte("hello"), patience); err != nil {
		t.Fatal(err)
	}
}

func TestOneConnectionIsShared(t *testing.T) {
	pairs(t, (*testing.T).Run, func(t *testing.T, kind Transport, a, b *Link, _ *relay) {
		b.Handle("echo", echoMessages)
		a.Handle("echo", echoMessages)
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() { mustCall(t, a, b.cfg.Self) })
		}
		wg.Wait()
		mustCall(t, b, a.cfg.Self) // over the connection that a made
		for _, l := range []*Link{a, b} {
			p := l.Peers()
			if len(p) != 1 || p[0].Transport != kind || p[0].Connections != 1 || p[0].Since.IsZero() || p[0].Program != "test" || p[0].Version != VersionMax {
				t.Errorf("peers of %s: %+v", l.cfg.Self.Short(), p)
			}
		}
		open(t, a, b, "echo")
		until(t, "both say what their streams are for", func() bool {
			return maps.Equal(status(a, b.cfg.Self).Streams, map[string]int{"echo": 1}) && maps.Equal(status(b, a.cfg.Self).Streams, map[string]int{"echo": 1})
		})
		began := time.Now()
		rtt, err := a.Probe(within(t, patience), b.cfg.Self)
		if err != nil || rtt <= 0 || rtt > max(time.Since(began), time.Second) {
			t.Errorf("probe: %v, %v", rtt, err)
		}
		until(t, "a round trip time", func() bool { return status(a, b.cfg.Self).RTT > 0 })
	})
}

// Both dial at once: all requests succeed, and one connection is left.
func TestSimultaneousDials(t *testing.T) {
	for _, kind := range []Transport{QUIC, TCP} {
		runVirtual(t, string(kind), func(t *testing.T) {
			for round := range 5 {
				book := &addressBook{}
				tcpOnly := func(c *Config) { c.TCPOnly = kind == TCP; c.Handlers = map[string]Handler{"echo": echoMessages} }
				a, b := startLink(t, 1, book, tcpOnly), startLink(t, 2, book, tcpOnly)
				var wg sync.WaitGroup
				for range 10 {
					wg.Go(func() { mustCall(t, a, b.cfg.Self) })
					wg.Go(func() { mustCall(t, b, a.cfg.Self) })
				}
				wg.Wait()
				kept := open(t, a, b, "echo")
				timer := time.NewTimer(3 * quick.Retire)
				<-timer.C
				if err := WriteMessage(kept, []byte("x")); err != nil {
					t.Errorf("round %d: the stream in use: %v", round, err)
				}
				if _, err := ReadMessage(kept, 1); err != nil {
					t.Errorf("round %d: the stream in use: %v", round, err)
				}
				kept.Close()
				until(t, "one connection", func() bool {
					return status(a, b.cfg.Self).Connections == 1 && status(b, a.cfg.Self).Connections == 1
				})
				mustCall(t, a, b.cfg.Self)
				if reported := status(a, b.cfg.Self).LastError + status(b, a.cfg.Self).LastError; reported != "" {
					t.Errorf("round %d: a healthy link reports %q", round, reported)
				}
			}
		})
	}
}

// A stream may be silent for many times the idle time.
func TestSilentStreamLives(t *testing.T) {
	pairs(t, runVirtual, func(t *testing.T, _ Transport, a, b *Link, _ *relay) {
		b.Handle("prefill", func(ctx context.Context, s *Stream) error {
			timer := time.NewTimer(4 * quick.DeadAfter)
			defer timer.Stop()
			select {
			case <-timer.C:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			return WriteMessage(s, []byte("done"))
		})
		s := open(t, a, b, "prefill")
		defer s.Close()
		if got, err := ReadMessage(s, 10); err != nil || string(got) != "done" {
			t.Fatalf("%q, %v", got, err)
		}
	})
}

// The smaller of both idle times counts, and the keep-alives follow it.
func TestIdleTimeIsAgreed(t *testing.T) {
	for _, kind := range []Transport{QUIC, TCP} {
		runVirtual(t, string(kind), func(t *testing.T) {
			book := &addressBook{}
			b := startLink(t, 2, book, func(c *Config) { c.TCPOnly = kind == TCP; c.Handlers = map[string]Handler{"echo": echoMessages} })
			a := startLink(t, 1, book, func(c *Config) {
				c.TCPOnly = kind == TCP
				c.Timings = Timings{KeepAlive: time.Minute, DeadAfter: time.Hour, Open: 5 * time.Second}
			})
			s := open(t, a, b, "echo")
			c := s.conn
			if c.deadAfter != quick.DeadAfter || c.keepAlive > quick.DeadAfter/3 {
				t.Errorf("dead after %v, keep-alive every %v", c.deadAfter, c.keepAlive)
			}
			timer := time.NewTimer(3 * quick.DeadAfter)
			defer timer.Stop()
			<-timer.C
			if err := WriteMessage(s, []byte("x")); err != nil {
				t.Error(err)
			}
			if _, err := ReadMessage(s, 1); err != nil {
				t.Error(err)
			}
			s.Close()
		})
	}
}

// Cut off in mid-stream: both sides notice, name the peer, and connect again when
// the network is back.
func TestCutIsNoticed(t *testing.T) {
	pairs(t, runVirtual, func(t *testing.T, _ Transport, a, b *Link, r *relay) {
		handler := make(chan error, 1)
		b.Handle("wait", func(ctx context.Context, s *Stream) error {
			<-ctx.Done()
			handler <- context.Cause(ctx)
			return nil
		})
		b.Handle("echo", echoMessages)
		s := open(t, a, b, "wait")
		mustCall(t, a, b.cfg.Self)
		r.set(func(r *relay) { r.cutUDP, r.cutTCP = true, true })
		_, err := s.Read(make([]byte, 1))
		var lost *PeerLostError
		if !errors.As(err, &lost) || lost.Peer != b.cfg.Self || !strings.Contains(err.Error(), b.cfg.Self.Short()) {
			t.Errorf("the opener reads %v", err)
		}
		select {
		case theirs := <-handler:
			if !errors.As(theirs, &lost) || lost.Peer != a.cfg.Self {
				t.Errorf("the handler's context: %v", theirs)
			}
			wantSilence(t, errors.Join(err, theirs)) // either side may be first
		case <-time.After(patience):
			t.Fatal("the handler goes on")
		}
		r.set(func(r *relay) { r.cutUDP, r.cutTCP = false, false })
		mustCall(t, a, b.cfg.Self)
		if p := status(a, b.cfg.Self); p.LastError == "" || p.LastErrorAt.IsZero() {
			t.Errorf("status %+v", p)
		}
		noStreams(t, a, b)
	})
}

// A pooled connection that has died unseen costs the next caller time, not an error.
func TestDeadPooledConnectionIsReplaced(t *testing.T) {
	pairs(t, runVirtual, func(t *testing.T, kind Transport, a, b *Link, r *relay) {
		b.Handle("echo", echoMessages)
		mustCall(t, a, b.cfg.Self)
		old := status(a, b.cfg.Self).Since
		<-time.After(time.Millisecond) // a new connection has a later time
		// b ends it and the news does not arrive.
		r.set(func(r *relay) { r.cutUDP, r.cutTCP = true, true })
		b.Drop(a.cfg.Self)
		until(t, "a suspicion", func() bool {
			a.mu.Lock()
			defer a.mu.Unlock()
			p := a.peers[b.cfg.Self]
			return p == nil || p.bestLocked(time.Now()) == nil
		})
		r.set(func(r *relay) { r.cutUDP, r.cutTCP = false, false })
		mustCall(t, a, b.cfg.Self)
		if since := status(a, b.cfg.Self).Since; !since.After(old) {
			t.Error("the old connection is still used")
		}
	})
}

// TestSuspectIsHeardAgain: a connection that was silent for a while is taken again if it
// answers while no new one can be had.
func TestSuspectIsHeardAgain(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const owed = 1 << 40 // a nonce that is not in use
		book := &addressBook{}
		b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echoMessages} })
		var silent *conn
		a := startLink(t, 1, book, func(c *Config) {
			c.Timings.DeadAfter = time.Hour
			c.Address = func(id member.ID) []string {
				if silent == nil {
					return book.get(id)
				}
				silent.onPong(owed)
				return nil
			}
		})
		mustCall(t, a, b.cfg.Self)
		a.mu.Lock()
		c := a.peers[b.cfg.Self].bestLocked(time.Now())
		a.mu.Unlock()
		c.mu.Lock()
		c.pings[owed] = &ping{sent: time.Now().Add(-time.Minute)}
		c.floor = time.Time{}
		c.mu.Unlock()
		silent = c
		mustCall(t, a, b.cfg.Self)
	})
}

// A peer that was started again ends the streams to its earlier life at once.
func TestRestartIsNoticed(t *testing.T) {
	for _, kind := range []Transport{QUIC, TCP} {
		t.Run(string(kind), func(t *testing.T) {
			book := &addressBook{}
			config := func(c *Config) {
				c.TCPOnly = kind == TCP
				c.Handlers = map[string]Handler{"echo": echoMessages}
				c.Timings.DeadAfter, c.Timings.Suspect = time.Hour, time.Hour
			}
			a := startLink(t, 1, book, config)
			b := startLink(t, 2, book, config)
			s := open(t, b, a, "echo")
			first := startLink(t, 3, book, config)
			toFirst := open(t, a, first, "echo")
			// The second life of node 3 appears at another address, while the first
			// still answers: only the hello can tell.
			second := startLink(t, 3, book, config)
			mustCall(t, second, a.cfg.Self)
			_, err := toFirst.Read(make([]byte, 1))
			var lost *PeerLostError
			if !errors.As(err, &lost) || !strings.Contains(lost.Why, "restarted") {
				t.Errorf("%v", err)
			}
			if err := WriteMessage(s, []byte("x")); err != nil {
				t.Errorf("an innocent stream: %v", err)
			}
			s.Close()
		})
	}
}

// Where UDP does not pass, TCP is used, one warning says so, and QUIC is used again
// when it works, without harm to streams that are open.
func TestFallbackAndBack(t *testing.T) {
	virtual(t, func(t *testing.T) {
		book := &addressBook{}
		b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echoMessages} })
		r := startRelay(t, b.Addr())
		var log logs
		a := startLink(t, 1, book, func(c *Config) { c.Logger = log.logger() })
		book.set(nodeID(2), r.addr())
		r.set(func(r *relay) { r.cutUDP = true })
		once := startLink(t, 3, book, func(c *Config) {
			// The shorter of the two sets the period of the background attempts at QUIC.
			c.Timings.Retry, c.Timings.Retire = time.Hour, time.Hour
			countDials(t, c)
		})
		if mustCall(t, once, nodeID(2)); dials(once) != 2 {
			t.Errorf("connected after %d attempts, want one of each transport", dials(once))
		}
		once.Drop(nodeID(2))
		s := open(t, a, b, "echo")
		p := status(a, b.cfg.Self)
		if p.Transport != TCP || !strings.Contains(p.Fallback, "UDP") || !strings.Contains(p.Fallback, r.addr()) {
			t.Errorf("status %+v", p)
		}
		until(t, "a warning", func() bool { return log.count("does not respond over QUIC") == 1 })
		timer := time.NewTimer(quick.QUIC + 2*quick.Retry) // one more attempt
		<-timer.C
		a.Drop(nodeID(9)) // of a peer that nobody knows
		mustCall(t, a, b.cfg.Self)
		if n := log.count("does not respond over QUIC"); n != 1 {
			t.Errorf("%d warnings", n)
		}
		r.set(func(r *relay) { r.cutUDP = false })
		until(t, "QUIC", func() bool { return status(a, b.cfg.Self).Transport == QUIC })
		if p := status(a, b.cfg.Self); p.Fallback != "" {
			t.Errorf("status %+v", p)
		}
		if err := WriteMessage(s, []byte("x")); err != nil {
			t.Error(err)
		}
		if _, err := ReadMessage(s, 1); err != nil {
			t.Errorf("a stream on TCP: %v", err)
		}
		s.Close()
		until(t, "TCP retired", func() bool { return status(a, b.cfg.Self).Connections == 1 })
		mustCall(t, a, b.cfg.Self)
	})
}

// A way that comes back while QUIC is tried first is no fault of UDP: QUIC is used soon,
// and nobody is told to open a port.
func TestWayComesBack(t *testing.T) {
	virtual(t, func(t *testing.T) {
		book := &addressBook{}
		b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echoMessages} })
		r := startRelay(t, b.Addr())
		var log logs
		a := startLink(t, 1, book, func(c *Config) { c.Logger, c.Timings.Retry = log.logger(), time.Hour })
		book.set(nodeID(2), r.addr())
		r.set(func(r *relay) { r.cutUDP = true })
		mustCall(t, a, b.cfg.Self)
		r.set(func(r *relay) { r.cutUDP = false })
		until(t, "QUIC", func() bool { return status(a, b.cfg.Self).Transport == QUIC })
		if n := log.count("QUIC"); n != 0 {
			t.Errorf("%d lines about QUIC", n)
		}
	})
}

// Paths of any size work, with QUIC where 1200 bytes pass and TCP where not.
func TestPacketSizes(t *testing.T) {
	t.Parallel()
	for _, limit := range []int{1500, 1400, 1280, 1252, 1228, 1200, 1100} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			book := &addressBook{}
			b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echoMessages} })
			r := startRelay(t, b.Addr())
			r.set(func(r *relay) { r.dropOver = limit })
			a := startLink(t, 1, book, func(c *Config) {
				if limit < 1200 { // QUIC can only time out
					c.Timings.QUIC = quick.QUIC
				}
			})
			book.set(nodeID(2), r.addr())
			if err := call(a, b.cfg.Self, make([]byte, 1<<20), patience); err != nil {
				t.Fatal(err)
			}
			want := QUIC
			if limit < 1200 {
				want = TCP
			}
			if p := status(a, b.cfg.Self); p.Transport != want || p.Connections != 1 {
				t.Errorf("%+v", p)
			}
		})
	}
}

// A path that begins to drop large packets is noticed, though small ones pass. quic-go enlarges its
// packets only on real sockets, so this runs in real time.
func TestPathShrinks(t *testing.T) {
	book := &addressBook{}
	b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echoMessages} })
	r := startRelay(t, b.Addr())
	a := startLink(t, 1, book, func(c *Config) { c.Timings.DeadAfter = quick.DeadAfter })
	book.set(nodeID(2), r.addr())
	mustCall(t, a, b.cfg.Self)
	until(t, "large packets", func() bool {
		if err := call(a, b.cfg.Self, make([]byte, 1<<18), patience); err != nil {
			t.Fatal(err)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		return r.largest > 1400
	})
	r.set(func(r *relay) { r.dropOver = 1200 })
	start := time.Now()
	// Nothing is sent but pings: they must notice.
	until(t, "the connection is given up", func() bool { return status(a, b.cfg.Self).Connections == 0 })
	until(t, "a request works again", func() bool {
		return call(a, b.cfg.Self, make([]byte, 1<<18), 3*time.Second) == nil
	})
	if p := status(a, b.cfg.Self); p.Transport != QUIC {
		t.Errorf("%+v", p)
	}
	t.Logf("works again after %v", time.Since(start))
}

// The source port changes while bytes flow: they all arrive, on the same connection.
func TestSourcePortChanges(t *testing.T) {
	book := &addressBook{}
	b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echo} })
	r := startRelay(t, b.Addr())
	a := startLink(t, 1, book, nil)
	book.set(nodeID(2), r.addr())
	s := open(t, a, b, "echo")
	since, before := status(a, b.cfg.Self).Since, status(b, a.cfg.Self).Addr
	const pieces, size = 40, 100_000
	go func() {
		for i := range pieces {
			s.Write(bytes.Repeat([]byte{byte(i)}, size))
		}
		s.CloseWrite()
	}()
	for i := range pieces {
		got := make([]byte, size)
		if _, err := io.ReadFull(s, got); err != nil {
			t.Fatalf("piece %d: %v", i, err)
		}
		if !bytes.Equal(got, bytes.Repeat([]byte{byte(i)}, size)) {
			t.Fatalf("piece %d differs", i)
		}
		if i%4 == 3 {
			r.rebind()
		}
	}
	s.Close()
	until(t, "the new address in the status", func() bool { return status(b, a.cfg.Self).Addr != before })
	if p := status(a, b.cfg.Self); !p.Since.Equal(since) || p.Transport != QUIC {
		t.Errorf("another connection: %+v", p)
	}
}

func TestSeveralAddresses(t *testing.T) {
	book := &addressBook{}
	b := startLink(t, 2, book, func(c *Config) { c.Handlers = map[string]Handler{"echo": echoMessages} })
	other := startLink(t, 3, book, nil)
	dead := startRelay(t, "127.0.0.1:1")
	a := startLink(t, 1, book, func(c *Config) { c.Timings.QUIC = quick.QUIC })
	book.set(nodeID(2), "127.0.0.1:1", dead.addr(), other.Addr(), "no-such-host.invalid:9", b.Addr())
	mustCall(t, a, nodeID(2))
	until(t, "the right address is used, by QUIC", func() bool {
		p := status(a, nodeID(2))
		return p.Addr == b.Addr() && p.Transport == QUIC
	})
	book.set(nodeID(4))
	_, err := a.Open(within(t, patience), nodeID(4), "echo")
	var unreachable *UnreachableError
	if !errors.As(err, &unreachable) || !strings.Contains(err.Error(), "no address") {
		t.Errorf("no address: %v", err)
	}
	book.set(nodeID(4), "127.0.0.1:1")
	a = startLink(t, 5, book, func(c *Config) {
		c.Timings.QUIC = quick.QUIC
		countDials(t, c)
	})
	_, err = a.Open(within(t, patience), nodeID(4), "echo")
	if !errors.As(err, &unreachable) || unreachable.Peer != nodeID(4) || !strings.Contains(err.Error(), "quic 127.0.0.1:1") || !strings.Contains(err.Error(), "tcp 127.0.0.1:1") {
		t.Errorf("nobody there: %v", err)
	}
	if n := dials(a); n != 2 {
		t.Errorf("%d attempts, want one of each transport", n)
	}
	if p := status(a, nodeID(4)); p.LastError == "" || p.Fallback != "" {
		t.Errorf("%+v", p)
	}
}

func TestDropAndClose(t *testing.T) {
	pairs(t, runVirtual, func(t *testing.T, _ Transport, a, b *Link, _ *relay) {
		begun := make(chan struct{}, 3)
		b.Handle("wait", func(ctx context.Context, s *Stream) error { begun <- struct{}{}; <-ctx.Done(); return nil })
		serving := func() *Stream {
			s := open(t, a, b, "wait")
			<-begun
			until(t, "both know the connection", func() bool { return status(b, a.cfg.Self).Connections == 1 })
			return s
		}
		s := serving()
		b.Drop(a.cfg.Self)
		_, err := s.Read(make([]byte, 1))
		var lost *PeerLostError
		if !errors.As(err, &lost) || !strings.Contains(lost.Why, "has left the cluster") {
			t.Errorf("dropped by the peer: %v", err)
		}
		s = serving()
		a.Drop(b.cfg.Self)
		if _, err := s.Read(make([]byte, 1)); !errors.As(err, &lost) || !strings.Contains(lost.Why, "has left the cluster") {
			t.Errorf("dropped here: %v", err)
		}
		s = serving()
		if err := b.Close(within(t, 5*time.Second)); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Read(make([]byte, 1)); !errors.As(err, &lost) || !strings.Contains(lost.Why, "shuts down") {
			t.Errorf("closed: %v", err)
		}
		if _, err := b.Open(within(t, time.Second), a.cfg.Self, "wait"); !errors.Is(err, ErrClosed) {
			t.Errorf("open after close: %v", err)
		}
		if err := b.Close(within(t, time.Second)); err != nil {
			t.Errorf("second close: %v", err)
		}
	})
}

// Close waits for handlers no longer than its context.
func TestCloseIsBounded(t *testing.T) {
	book := &addressBook{}
	a, b := startLink(t, 1, book, nil), startLink(t, 2, book, nil)
	release := make(chan struct{})
	begun := make(chan struct{})
	b.Handle("stubborn", func(ctx context.Context, s *Stream) error { close(begun); <-release; return nil })
	s := open(t, a, b, "stubborn")
	defer s.Close()
	<-begun
	if err := b.Close(within(t, 50*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%v", err)
	}
	close(release)
	if err := b.Close(within(t, patience)); err != nil {
		t.Errorf("%v", err)
	}
}

// When the secret changes, streams go on for a while on the old connections, for data,
// too, and new ones take new connections. Who has only the old secret is out.
func TestRenew(t *testing.T) {
	pairs(t, runVirtual, func(t *testing.T, kind Transport, a, b *Link, _ *relay) {
		b.Handle("echo", echoMessages)
		talk := func(s *Stream, text string) {
			t.Helper()
			if err := WriteMessage(s, []byte(text)); err != nil {
				t.Fatal(err)
			}
			if got, err := ReadMessage(s, 100); err != nil || string(got) != text {
				t.Fatalf("%q came back, %v", got, err)
			}
		}
		control, err := a.Open(t.Context(), b.cfg.Self, "echo")
		if err != nil {
			t.Fatal(err)
		}
		data, err := a.OpenBulk(t.Context(), b.cfg.Self, "echo", kind, 0)
		if err != nil {
			t.Fatal(err)
		}
		a.Renew(time.Hour) // nothing has changed
		talk(control, "before")
		talk(data, "before")
		before := a.Peers()[0]
		<-time.After(time.Millisecond) // a new connection has a later time
		for _, l := range []*Link{a, b} {
			l.cfg.Identity.(*testIdentity).use(t, "changed", l.cfg.Self)
		}
		const within = 3 * time.Second
		b.Renew(within)
		a.Renew(within)
		until(t, "there is a new connection before it is needed", func() bool { return a.Peers()[0].Transport == kind })
		talk(control, "meanwhile")
		talk(data, "meanwhile")
		mustCall(t, a, b.cfg.Self)
		if now := a.Peers()[0]; !now.Since.After(before.Since) {
			t.Errorf("a new stream took the connection of %v", now.Since)
		}
		for _, s := range []*Stream{control, data} {
			var lost *PeerLostError
			if _, err := ReadMessage(s, 100); !errors.As(err, &lost) || !strings.Contains(err.Error(), "after a secret rotation") {
				t.Errorf("an old stream ended with %v", err)
			}
		}
		until(t, "only new connections are left", func() bool {
			for _, l := range []*Link{a, b} {
				l.mu.Lock()
				for _, p := range l.peers {
					if len(p.retired) > 0 || len(p.allLocked()) != 1 {
						l.mu.Unlock()
						return false
					}
				}
				l.mu.Unlock()
			}
			return true
		})
		mustCall(t, a, b.cfg.Self)
		a.cfg.Identity.(*testIdentity).use(t, "secret", a.cfg.Self)
		a.Renew(0)
		_, err = a.dial(t.Context(), &peer{id: b.cfg.Self})
		wantRefused(t, err, CodeIdentity, "--secret")
	})
}
