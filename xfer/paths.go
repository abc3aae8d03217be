package xfer

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"tandem/cluster/member"
	"tandem/internal/netpath"
)

// lastingLane is the TCP lane of OpenFastest.
const lastingLane lane = lanesMax

// errPathRequest says that an incoming socket was passed on to Config.Paths.
var errPathRequest = errors.New("the socket belongs to a path")

// OpenFastest is OpenBound for a stream that lasts, such as one between pipeline stages. It follows
// the fastest network to the peer as cables come and go. If the peer can use only one address, or
// TCP does not connect, it takes the control connection.
func (l *Link) OpenFastest(ctx context.Context, to member.ID, service string) (*Stream, error) {
	if to != l.cfg.Self && l.cfg.Paths.State(to).Movable {
		s, err := l.openLane(ctx, to, service, bulkKey{TCP, lastingLane})
		if err == nil || ctx.Err() != nil {
			return s, err
		}
	}
	return l.OpenBound(ctx, to, service)
}

// needsMovable reports whether a lane's connection must be able to change its path. That costs a
// copy of all data, so the lanes of transfers do without it until there is a faster path.
func (l *Link) needsMovable(to member.ID, key bulkKey) bool {
	if key.way != TCP || key.lane == controlLane {
		return false
	}
	state := l.cfg.Paths.State(to)
	return state.Chosen.IsValid() || state.Movable && key.lane == lastingLane
}

// movableDialler ignores the address, since Paths chooses it.
func (l *Link) movableDialler(to member.ID) dialler {
	return func(ctx context.Context, _ string, n lane, tlsConfig *tls.Config) (session, tls.ConnectionState, error) {
		raw, err := l.cfg.Paths.Dial(ctx, to)
		if err != nil {
			return nil, tls.ConnectionState{}, err
		}
		return secureDialled(ctx, raw, n, tlsConfig)
	}
}

// acceptedTLS is the configuration for an incoming TCP connection.
func (l *Link) acceptedTLS() *tls.Config {
	config := withALPN(l.cfg.Identity.ServerTLS())
	if l.cfg.Paths != nil {
		config.NextProtos = append(config.NextProtos, netpath.ALPN)
	}
	return config
}

// servePath passes a socket on to Paths. A connection that the peer opens there comes back as if
// the listener had accepted it.
func (l *Link) servePath(secured *tls.Conn, tcp net.Conn) error {
	id, err := l.cfg.Identity.PeerID(secured.ConnectionState())
	if err != nil {
		tcp.Close()
		return &identityError{err}
	}
	l.cfg.Paths.Serve(id, secured, tcp, l.receiveTCP)
	return errPathRequest
}
