package xfer

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"net"
	"time"

	"tandem/internal/mux"
)

// stuckAfter is how long one write to a TCP connection may take: longer than a silent
// peer is waited for, on any lane, so that pings notice it first and say why.
// byeTimeout is how long a goodbye may.
const (
	stuckAfter = 15 * time.Second
	byeTimeout = 300 * time.Millisecond
)

// tcpSession is a session on TLS over TCP.
type tcpSession struct {
	mux    *mux.Session
	wire   *wire
	client bool
}

func newTCPSession(tcp *records, secured *tls.Conn, n lane, client bool) *tcpSession {
	cfg := mux.Config{Client: client, Window: StreamBufferMax, Backlog: acceptMax + 1, WriteTimeout: stuckAfter}
	if n != controlLane {
		cfg.Window = bulkTCPWindow
	}
	w := newWire(tcp, secured)
	return &tcpSession{mux: mux.New(w, cfg), wire: w, client: client}
}

func (s *tcpSession) open(ctx context.Context) (rawStream, error) {
	stream, err := s.mux.Open(ctx)
	if err != nil {
		return nil, s.explain(err)
	}
	return tcpStream{stream}, nil
}

func (s *tcpSession) accept() (rawStream, error) {
	stream, err := s.mux.Accept()
	if err != nil {
		return nil, s.explain(err)
	}
	return tcpStream{stream}, nil
}

// explain replaces an error with the reason why the session has ended, if it has.
func (s *tcpSession) explain(err error) error { return cmp.Or(s.mux.Err(), err) }

func (s *tcpSession) ours(id uint64) bool {
	return id%2 == 1 == s.client
}

func (s *tcpSession) close(goodbye *frame, bye rawStream) {
	if goodbye != nil && bye != nil {
		deadline := time.Now().Add(byeTimeout)
		s.wire.tcp.SetWriteDeadline(deadline)
		bye.SetWriteDeadline(deadline) // its window may be full
		bye.Write(appendFrame(nil, *goodbye))
	}
	s.mux.Close()
}

func (s *tcpSession) heard() time.Time { return time.Unix(0, s.wire.last.Load()) }
func (s *tcpSession) remote() net.Addr { return s.wire.tcp.RemoteAddr() }

// tcpStream is a stream of a tcpSession.
type tcpStream struct{ *mux.Stream }

func (s tcpStream) id() uint64        { return uint64(s.ID()) }
func (s tcpStream) closeWrite() error { return s.CloseWrite() }

// stopRead has nothing to do: what comes stays within the window of the stream
// until the peer has closed its side, too.
func (s tcpStream) stopRead() {}
func (s tcpStream) reset()    { s.CloseWrite() }

// handshake closes the connection if TLS fails. After refusing a certificate it first lets the peer
// close: closing with unread data sends a reset, on which Windows discards the alert with the reason.
func handshake(ctx context.Context, secured *tls.Conn) error {
	const unreadMax = 64 << 10
	err := secured.HandshakeContext(ctx)
	if err == nil {
		return nil
	}
	tcp := secured.NetConn()
	if isTLS(err) {
		tcp.SetReadDeadline(time.Now().Add(byeTimeout))
		io.CopyN(io.Discard, tcp, unreadMax)
	}
	tcp.Close()
	return err
}

// dialTCP makes a TLS connection to one address, without a hello.
func (l *Link) dialTCP(ctx context.Context, addr string, n lane, tlsConfig *tls.Config) (session, tls.ConnectionState, error) {
	raw, err := l.cfg.Network.DialTCP(ctx, &net.Dialer{}, addr)
	if err != nil {
		return nil, tls.ConnectionState{}, err
	}
	return secureDialled(ctx, raw, n, tlsConfig)
}

// secureDialled runs TLS and a session on a new connection.
func secureDialled(ctx context.Context, raw net.Conn, n lane, tlsConfig *tls.Config) (session, tls.ConnectionState, error) {
	tcp := &records{Conn: raw}
	secured := tls.Client(tcp, tlsConfig)
	if err := handshake(ctx, secured); err != nil {
		return nil, tls.ConnectionState{}, err
	}
	return newTCPSession(tcp, secured, n, true), secured.ConnectionState(), nil
}
