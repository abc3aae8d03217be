package auth

import (
	"net/http"
	"net/netip"
	"slices"
)

// TrustedName is the name and the tenant of requests without a key from a trusted network.
const TrustedName = "trusted-network"

// trust is the networks whose clients need no key, and the caller that stands for them.
type trust struct {
	networks []netip.Prefix
	caller   Caller
}

// Trust gives the scope infer to requests without a key from some networks.
func (s *Keyring) Trust(networks []netip.Prefix) {
	if len(networks) > 0 {
		c := newCaller(Key{Name: TrustedName, Scopes: ScopeInfer})
		c.source = KeyOfNetwork
		s.trust.Store(&trust{networks, c})
	}
}

// trustedRing holds the caller of the trusted networks, if there are any.
func (s *Keyring) trustedRing() []Caller {
	if t := s.trust.Load(); t != nil {
		return []Caller{t.caller}
	}
	return nil
}

// trusted is the caller of a request from a trusted network, or nil. It goes by the socket's
// address: a client can forge any forwarding header.
func (s *Keyring) trusted(r *http.Request) *Caller {
	t := s.trust.Load()
	if t == nil || s.isRevoked(&t.caller) {
		return nil
	}
	from, err := netip.ParseAddrPort(r.RemoteAddr)
	addr := from.Addr().Unmap().WithZone("")
	if err != nil || !slices.ContainsFunc(t.networks, func(p netip.Prefix) bool { return p.Contains(addr) }) {
		return nil
	}
	return &t.caller
}
