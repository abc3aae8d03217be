package main

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"tandem/cluster/member"
	"tandem/internal/netpath"
	"tandem/xfer"
)

// Registered here, so that a release without netpath builds without this file.
func init() { methods["cable"] = kvPull{listenOnCable} }

// listenOnCable makes the link a second network, whose connections keep what they have sent in case
// the cable is pulled.
func listenOnCable(cfg xfer.Config) (*xfer.Link, error) {
	paths := netpath.Config{Primary: cfg.Address, ClientTLS: cfg.Identity.ClientTLS}
	if cfg.Self == holderID {
		cfg.Paths = netpath.New(paths)
		return xfer.Listen(cfg)
	}
	cable, err := netip.ParseAddrPort(cfg.Address(holderID)[0])
	if err != nil {
		return nil, err
	}
	// Nothing listens on this namespace's loopback, so the cable wins the comparison.
	closed := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), cable.Port())
	paths.Primary = func(member.ID) []string { return []string{closed.String()} }
	cfg.Paths = netpath.New(paths)
	cfg.Paths.Own() // lists the interfaces
	cfg.Paths.SetPeer(holderID, []netip.Addr{cable.Addr()})

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for state := cfg.Paths.State(holderID); state.Chosen != cable; state = cfg.Paths.State(holderID) {
		cfg.Paths.Compare(ctx, holderID, 1<<20)
		select {
		case <-state.Changed:
		case <-ctx.Done():
			return nil, errors.New("the cable was not chosen within a minute")
		}
	}
	return xfer.Listen(cfg)
}
