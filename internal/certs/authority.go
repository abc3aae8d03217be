package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	leafBefore = 48 * time.Hour      // for clients whose clocks are behind
	leafAfter  = 30 * 24 * time.Hour // within every browser's limit
	leavesMax  = 64                  // temporary IPv6 addresses come and go
)

// authority issues a node's certificates. Its key is derived from a seed, so all nodes have the same
// authority without storing or exchanging it. It uses P-256, because browsers refuse Ed25519.
type authority struct {
	seed  func() [32]byte
	names []string
	now   func() time.Time

	mu struct {
		sync.Mutex
		seed   [32]byte
		key    *ecdsa.PrivateKey
		root   *x509.Certificate
		leaves map[leafID]*tls.Certificate
		// permitted are the cluster's names beyond the private ones; see beyondPrivate.
		permitted []string
	}
}

// leafID is how a client has connected.
type leafID struct {
	local netip.Addr
	name  string // that it asked for, if that is one of the node's
}

// Auto serves certificates for names, for loopback, and for the local address that a client has
// connected to. The name that a client asks for is never signed. A new seed is a new authority.
func Auto(seed func() [32]byte, names []string) *Server {
	names = slices.Concat(names, []string{"localhost", "127.0.0.1", "::1", "host.docker.internal", "host.containers.internal"})
	s := &Server{authority: &authority{seed: seed, names: names, now: time.Now}}
	s.SetPeerNames(nil)
	return s
}

// SetPeerNames replaces the names of the other nodes, which the certificate of Authority permits too.
func (s *Server) SetPeerNames(names []string) {
	if s == nil || s.authority == nil {
		return
	}
	a := s.authority
	permitted := beyondPrivate(slices.Concat(a.names, slices.Sorted(slices.Values(names))))
	a.mu.Lock()
	defer a.mu.Unlock()
	if !slices.Equal(permitted, a.mu.permitted) {
		a.mu.permitted, a.mu.root = permitted, nil
	}
}

// Authority returns the PEM certificate that clients of Auto must trust; nil in the other modes.
func (s *Server) Authority() ([]byte, error) {
	if s == nil || s.authority == nil {
		return nil, nil
	}
	a := s.authority
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.deriveLocked(); err != nil {
		return nil, err
	}
	return EncodePEM(a.mu.root), nil
}

// EncodePEM returns a certificate as PEM.
func EncodePEM(c *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})
}

// deriveLocked makes the root of the present seed. Users have installed it: its name and key must
// stay the same in every release.
func (a *authority) deriveLocked() error {
	seed := a.seed()
	if a.mu.root != nil && seed == a.mu.seed {
		return nil
	}
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), seed[:])
	if err != nil { // one seed in 2^32
		return fmt.Errorf("the cluster secret yields no HTTPS key; rotate it: %w", err)
	}
	id := sha256.Sum256(seed[:])
	serial := sha256.Sum256(fmt.Append(id[:], a.mu.permitted)) // Firefox refuses two certificates with one serial number
	template := &x509.Certificate{
		SerialNumber: new(big.Int).SetBytes(serial[:16]), SubjectKeyId: id[:20],
		Subject:   pkix.Name{Organization: []string{"tandem"}, CommonName: fmt.Sprintf("tandem cluster CA %x", id[:4])},
		NotBefore: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC), NotAfter: time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	constrain(template, a.mu.permitted)
	// Without randomness the signature follows RFC 6979, so nodes that know each other export the same bytes.
	der, err := x509.CreateCertificate(nil, template, template, key.Public(), key)
	if err != nil {
		return err
	}
	root, err := x509.ParseCertificate(der)
	if err != nil {
		return err
	}
	a.mu.seed, a.mu.key, a.mu.root, a.mu.leaves = seed, key, root, map[leafID]*tls.Certificate{}
	return nil
}

// certificate returns the chain for a connection, and renews it after half of its lifetime.
func (a *authority) certificate(local netip.Addr, serverName string) (*tls.Certificate, error) {
	id := leafID{local: local}
	if slices.Contains(a.names, serverName) && isHostName(serverName) {
		id.name = serverName
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.deriveLocked(); err != nil {
		return nil, err
	}
	now := a.now()
	if c := a.mu.leaves[id]; c != nil && now.After(c.Leaf.NotBefore) && c.Leaf.NotAfter.Sub(now) > leafAfter/2 {
		return c, nil
	}
	c, err := a.issueLocked(id, now)
	if err != nil {
		return nil, err
	}
	if len(a.mu.leaves) >= leavesMax {
		clear(a.mu.leaves)
	}
	a.mu.leaves[id] = c
	return c, nil
}

// leafNames are the private names, and of the others only those that the client may have used. One
// name that its copy of the authority does not permit makes it refuse the whole certificate.
func (a *authority) leafNames(id leafID) []string {
	names := slices.DeleteFunc(append([]string{id.local.String()}, a.names...), func(name string) bool {
		mayBeUsed := name == id.name || id.name == "" && isAddress(name)
		return !isPrivate(name) && !mayBeUsed
	})
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

func (a *authority) issueLocked(id leafID, now time.Time) (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "tandem node"}, NotBefore: now.Add(-leafBefore), NotAfter: now.Add(leafAfter),
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	for _, name := range a.leafNames(id) {
		if ip, err := netip.ParseAddr(name); err == nil {
			template.IPAddresses = append(template.IPAddresses, ip.AsSlice())
		} else if isHostName(name) {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.mu.root, key.Public(), a.mu.key)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	return &tls.Certificate{Certificate: [][]byte{der, a.mu.root.Raw}, PrivateKey: key, Leaf: leaf}, err
}

// addressOf is the IP address of one end of a TCP connection; invalid for other kinds.
func addressOf(addr net.Addr) netip.Addr {
	tcp, _ := addr.(*net.TCPAddr)
	return tcp.AddrPort().Addr().Unmap().WithZone("")
}
