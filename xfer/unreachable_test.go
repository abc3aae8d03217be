package xfer

import (
	"sync"
	"testing"
	"time"

	"tandem/cluster/member"
)

// The address of b leads to another node, as the default port of a second container on one host does.
func TestUnreachablePort(t *testing.T) {
	book := &addressBook{}
	a := startLink(t, 1, book, func(c *Config) { c.Timings.RetryBulk = time.Nanosecond })
	b, other := startLink(t, 2, book, nil), startLink(t, 3, book, nil)
	id := b.cfg.Self
	book.set(id, other.Addr())
	expect := func(when string, unreachable bool) PeerStatus {
		t.Helper()
		s := status(a, id)
		if (s.Unreachable != nil) != unreachable || s.UnreachableSince.IsZero() == unreachable {
			t.Fatalf("%s: Unreachable is %v since %v", when, s.Unreachable, s.UnreachableSince)
		}
		return s
	}

	_, _ = a.Probe(within(t, patience), id)
	first := expect("after a failed dial", true)
	_, _ = a.Probe(within(t, patience), id)
	if s := expect("after another", true); !s.UnreachableSince.Equal(first.UnreachableSince) {
		t.Errorf("it began at %v, then at %v", first.UnreachableSince, s.UnreachableSince)
	}

	if _, err := b.Probe(within(t, patience), a.cfg.Self); err != nil {
		t.Fatal(err)
	}
	expect("after the peer has connected", false)
	_, _ = a.OpenBulk(within(t, patience), id, "echo", QUIC, 0)
	expect("while TCP is untried", false)
	_, _ = a.OpenBulk(within(t, patience), id, "echo", TCP, 0)
	expect("after both transports have failed for data", true)

	book.set(id, b.Addr())
	until(t, "a data connection is made", func() bool {
		s, err := a.OpenBulk(within(t, patience), id, "echo", TCP, 0)
		if err == nil {
			s.Close()
		}
		return err == nil
	})
	expect("after a data connection", false)
}

// The control connection passed a NAT while the peer was dialling out, and later ones do not.
func TestUnreachablePortBesideAnOwnConnection(t *testing.T) {
	book := &addressBook{}
	a, b, other := startLink(t, 1, book, nil), startLink(t, 2, book, nil), startLink(t, 3, book, nil)
	if _, err := a.Probe(within(t, patience), b.cfg.Self); err != nil {
		t.Fatal(err)
	}
	book.set(b.cfg.Self, other.Addr())
	for _, way := range []Transport{QUIC, TCP} {
		_, _ = a.OpenBulk(within(t, patience), b.cfg.Self, "echo", way, 0)
	}
	if s := status(a, b.cfg.Self); s.Unreachable == nil || s.Transport == "" {
		t.Errorf("Unreachable is %v, and the transport %q", s.Unreachable, s.Transport)
	}
}

// A dial to the old address of a peer fails only after the peer has connected from its new one.
func TestFailureAtAnOldAddressIsNotRemembered(t *testing.T) {
	book := &addressBook{}
	b, other := startLink(t, 2, book, nil), startLink(t, 3, book, nil)
	var first sync.Once
	a := startLink(t, 1, book, func(c *Config) {
		c.Timings.RetryBulk = time.Hour
		c.Address = func(id member.ID) []string {
			addrs := book.get(id)
			first.Do(func() {
				if _, err := b.Probe(within(t, patience), nodeID(1)); err != nil {
					t.Error(err)
				}
				addrs = []string{other.Addr()}
			})
			return addrs
		}
	})
	if _, err := a.OpenBulk(within(t, patience), b.cfg.Self, "echo", TCP, 0); err == nil {
		t.Fatal("the old address gave a connection")
	}
	s, err := a.OpenBulk(within(t, patience), b.cfg.Self, "echo", TCP, 0)
	if err != nil {
		t.Fatal(err)
	}
	s.Close()
}

// A node that goes to sleep forgets its peers' addresses, while it may be about to try QUIC again.
func TestUpgradeWithoutAnAddress(t *testing.T) {
	a, gone := startLink(t, 1, &addressBook{}, nil), nodeID(2)
	a.mu.Lock()
	p := a.peerLocked(gone)
	a.mu.Unlock()
	a.upgrade(p)
	if c, err := a.race(t.Context(), gone, QUIC, controlLane, nil); c != nil || err == nil {
		t.Errorf("connection %v, error %v", c, err)
	}
}
