// Package certs provides HTTPS for the API port: a certificate from files or from the cluster's own
// authority, and the matching client. Links between nodes use cluster/identity instead.
//
// It starts no goroutine and sets no timer: each handshake checks whether the certificate is current.
package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"slices"
	"strings"
)

// Server is the HTTPS side of a node. A nil *Server stands for plain HTTP.
type Server struct {
	files     *files // exactly one of the two is set
	authority *authority
	names     []string
}

// Listener wraps l in TLS. It offers only HTTP/1.1, because the API's limits are per connection.
// Browsers that speak plain HTTP are redirected.
func (s *Server) Listener(l net.Listener) net.Listener {
	if s == nil {
		return l
	}
	return tls.NewListener(redirectListener{l}, &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"},
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			if s.files != nil {
				return s.files.current(), nil
			}
			return s.authority.certificate(addressOf(hello.Conn.LocalAddr()), strings.ToLower(hello.ServerName))
		}})
}

// Mode is "auto", "files", or "" for plain HTTP.
func (s *Server) Mode() string {
	switch {
	case s == nil:
		return ""
	case s.files != nil:
		return "files"
	}
	return "auto"
}

// URL converts http://host:port to the URL under which clients accept this server.
func (s *Server) URL(plain string) string {
	rest, ok := strings.CutPrefix(plain, "http://")
	switch {
	case s == nil || !ok:
		return plain
	case s.files != nil:
		return URLFor(s.files.current().Leaf, "https://"+rest, s.names...)
	}
	return "https://" + rest
}

// hostMax keeps a URL within the 128 bytes that gossip has for it.
const hostMax = 110

// URLFor returns base if the certificate is valid for its host. Otherwise it replaces the host by
// the first of the preferred names, or else of the certificate's own, for which it is valid.
func URLFor(leaf *x509.Certificate, base string, preferred ...string) string {
	u, err := url.Parse(base)
	if err != nil {
		return base
	}
	hosts := slices.Concat([]string{u.Hostname()}, preferred, leaf.DNSNames)
	for _, ip := range leaf.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	for _, host := range hosts {
		if len(host) <= hostMax && !strings.Contains(host, "*") && leaf.VerifyHostname(host) == nil {
			return "https://" + net.JoinHostPort(host, u.Port())
		}
	}
	return base
}
