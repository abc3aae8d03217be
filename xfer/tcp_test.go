package xfer

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"tandem/cluster/member"
)

// padded appends bytes to each write, so that a peer that aborts its handshake has unread data.
type padded struct{ net.Conn }

func (c padded) Write(p []byte) (int, error) {
	padding := make([]byte, 8<<10)
	_, err := c.Conn.Write(append(p[:len(p):len(p)], padding...))
	return len(p), err
}

// A reset would make Windows discard the alert that gives the reason.
func TestRefusedCertificateDoesNotResetTheConnection(t *testing.T) {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	deadline := time.Now().Add(time.Minute)
	listener.SetDeadline(deadline)
	book := &addressBook{}
	book.set(nodeID(2), listener.Addr().String())
	link := startLink(t, 1, book, func(c *Config) { c.TCPOnly = true })
	dialled := make(chan error, 1)
	go func() {
		_, err := link.dial(t.Context(), &peer{id: nodeID(2)})
		dialled <- err
	}()

	raw, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	raw.SetDeadline(deadline)
	stranger := newTestIdentity(t, "other", nodeID(2))
	err = tls.Server(padded{raw}, withALPN(stranger.ServerTLS())).Handshake()
	if refusedBecause(err, nodeID(1), "") == nil {
		t.Errorf("the handshake ended with %v, want an alert", err)
	}
	wantRefused(t, <-dialled, CodeIdentity, "--secret") // although this side stays open
	if _, err := io.ReadAll(raw); err != nil {
		t.Errorf("after the alert: %v, want an orderly close", err)
	}
}

// distrustful refuses all peers in VerifyConnection, where the cluster's identity makes its checks.
type distrustful struct{ Identity }

func distrust(c *tls.Config) *tls.Config {
	c.VerifyConnection = func(tls.ConnectionState) error { return errors.New("its clock is wrong") }
	return c
}

func (d distrustful) ServerTLS() *tls.Config { return distrust(d.Identity.ServerTLS()) }

func (d distrustful) ClientTLS(want member.ID) *tls.Config {
	return distrust(d.Identity.ClientTLS(want))
}

func TestRefusalByTheIdentityIsExplainedOverTCP(t *testing.T) {
	for side, refuser := range map[string]member.ID{"client": nodeID(1), "server": nodeID(2)} {
		t.Run(side, func(t *testing.T) {
			var log logs
			configure := func(c *Config) {
				c.TCPOnly = true
				if c.Self == refuser {
					c.Identity = distrustful{newTestIdentity(t, "secret", c.Self)}
					c.Logger = log.logger()
				}
			}
			book := &addressBook{}
			startLink(t, 2, book, configure)
			_, err := startLink(t, 1, book, configure).dial(t.Context(), &peer{id: nodeID(2)})
			wantRefused(t, err, CodeIdentity)
			until(t, "a warning with the reason", func() bool {
				return log.count("connection refused") == 1 && log.count("its clock is wrong") > 0
			})
		})
	}
}
