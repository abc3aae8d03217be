package memnet_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/platform"
	"tandem/internal/sockets"
	"tandem/internal/sockets/memnet"
)

var link = memnet.Link{BitsPerSecond: 8e6, Latency: time.Millisecond}

const serverAddr = "127.0.1.2:80"

// pair is two hosts with a connection.
type pair struct {
	clientHost, serverHost *memnet.Host
	dialler, owner         *memnet.Process
	client, server         net.Conn
}

func inPair(t *testing.T, test func(*testing.T, *pair)) {
	synctest.Test(t, func(t *testing.T) {
		var n memnet.Network
		p := &pair{clientHost: n.AddHost(netip.MustParseAddr("127.0.1.1"), link), serverHost: n.AddHost(netip.MustParseAddr("127.0.1.2"), link)}
		p.dialler, p.owner = p.clientHost.NewProcess(), p.serverHost.NewProcess()
		l, err := sockets.Listen(p.owner, serverAddr)
		if err != nil {
			t.Fatal(err)
		}
		if p.client, err = p.dial(t); err != nil {
			t.Fatal(err)
		}
		if p.server, err = l.Accept(); err != nil {
			t.Fatal(err)
		}
		test(t, p)
	})
}

func (p *pair) dial(t *testing.T) (net.Conn, error) {
	return p.dialler.DialTCP(t.Context(), &net.Dialer{Timeout: 5 * time.Second}, serverAddr)
}

func readWithin(c net.Conn, limit time.Duration) error {
	_ = c.SetReadDeadline(time.Now().Add(limit))
	_, err := c.Read(make([]byte, 1))
	return err
}

func TestAStreamArrivesWholeAtTheRateOfTheLink(t *testing.T) {
	inPair(t, func(t *testing.T, p *pair) {
		sent := make([]byte, 1e6) // several windows
		_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
		began := time.Now()
		go func() {
			defer p.client.Close()
			if _, err := p.client.Write(sent); err != nil {
				t.Error(err)
			}
		}()
		got, err := io.ReadAll(p.server)
		if took := time.Since(began); err != nil || !bytes.Equal(got, sent) || took < time.Second || took > 1010*time.Millisecond {
			t.Errorf("%d bytes in %v (%v); want all in 1 s", len(got), took, err)
		}
	})
}

func TestAKilledProcessResetsAndRefuses(t *testing.T) {
	inPair(t, func(t *testing.T, p *pair) {
		if _, err := sockets.Listen(p.serverHost.NewProcess(), serverAddr); !errors.Is(err, platform.ErrAddressInUse) {
			t.Errorf("a second listener: %v", err)
		}
		p.owner.Kill()
		if err := readWithin(p.client, time.Second); err == nil || errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read: %v, want a reset", err)
		}
		if _, err := p.dial(t); !errors.Is(err, platform.ErrRefused) {
			t.Errorf("dial: %v, want a refusal", err)
		}
		if _, err := sockets.Listen(p.serverHost.NewProcess(), serverAddr); err != nil {
			t.Errorf("the port is not free: %v", err)
		}
	})
}

func TestAConnectionSurvivesOnlyAShortOutage(t *testing.T) {
	inPair(t, func(t *testing.T, p *pair) {
		p.serverHost.SetLink(memnet.Link{Unplugged: true})
		_, _ = p.server.Write([]byte("x"))
		if err := readWithin(p.client, time.Minute); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read without a cable: %v", err)
		}
		if _, err := p.dial(t); !os.IsTimeout(err) {
			t.Errorf("dial without a cable: %v", err)
		}
		p.serverHost.SetLink(link)
		if err := readWithin(p.client, time.Second); err != nil {
			t.Errorf("read afterwards: %v", err)
		}
		p.serverHost.SetLink(memnet.Link{Unplugged: true})
		if err := readWithin(p.client, time.Hour); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read in a long outage: %v, want the end of the connection", err)
		}
	})
}

func TestAFrozenHostAcceptsAndQueues(t *testing.T) {
	inPair(t, func(t *testing.T, p *pair) {
		p.serverHost.SetFrozen(true)
		if _, err := p.dial(t); err != nil {
			t.Errorf("dial: %v", err)
		}
		_, _ = p.client.Write([]byte("x"))
		if err := readWithin(p.server, time.Hour); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read while frozen: %v", err)
		}
		p.serverHost.SetFrozen(false)
		if err := readWithin(p.server, time.Second); err != nil {
			t.Errorf("read afterwards: %v", err)
		}
	})
}

func TestPacketsNeedAPath(t *testing.T) {
	inPair(t, func(t *testing.T, p *pair) {
		from, err1 := p.dialler.ListenUDP("udp", nil)
		to, err2 := p.owner.ListenUDP("udp", nil)
		if err := errors.Join(err1, err2); err != nil {
			t.Fatal(err)
		}
		for l, arrives := range map[memnet.Link]bool{link: true, {Unplugged: true}: false, {DropsUDP: true}: false} {
			p.serverHost.SetLink(l)
			_, _ = from.WriteTo([]byte("x"), to.LocalAddr())
			_ = to.SetReadDeadline(time.Now().Add(time.Second))
			_, sender, err := to.ReadFrom(make([]byte, 1))
			if got := err == nil && sender.String() == from.LocalAddr().String(); got != arrives {
				t.Errorf("on %+v: from %v, error %v", l, sender, err)
			}
		}
	})
}
