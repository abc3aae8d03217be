package auth

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"tandem/node/internal/contract"
)

// Guard decides which hosts and web pages may speak to a node. Without a key a
// browser on the owner's machine is the way in: a page may send requests to
// localhost (its Origin tells), or have its own name resolve to 127.0.0.1 (the
// Host tells).
type Guard struct {
	Loopback bool     // only this machine can connect
	Hosts    []string // further names of this node; "*" allows any
	Origins  []string // further pages; "*" allows any
}

var (
	errForeignHost = &contract.Error{Status: http.StatusForbidden, Type: "permission_error", Code: "host_not_allowed",
		Message: "requests for this Host are not accepted without an API key; set one, or allow the host"}
	errForeignOrigin = &contract.Error{Status: http.StatusForbidden, Type: "permission_error", Code: "origin_not_allowed",
		Message: "cross-origin requests are not accepted without an API key; set one, or allow the origin"}
)

// Check refuses what a foreign page can have a browser send. A request with a key needs no check:
// such a page does not have it.
func (g *Guard) Check(r *http.Request) *contract.Error {
	if !g.hostAllowed(r.Host) {
		return errForeignHost
	}
	return g.checkOrigin(r)
}

func (g *Guard) checkOrigin(r *http.Request) *contract.Error {
	if origin := r.Header.Get("Origin"); origin != "" {
		if !g.OriginAllowed(origin, r.Host) {
			return errForeignOrigin
		}
		return nil
	}
	// Without an Origin a browser says where a request comes from in Sec-Fetch-Site.
	// Following a link is fine, being embedded in a foreign page is not.
	if r.Header.Get("Sec-Fetch-Site") == "cross-site" && r.Header.Get("Sec-Fetch-Mode") != "navigate" {
		return errForeignOrigin
	}
	return nil
}

// hostAllowed: on loopback only names of this machine itself, also those that it has in
// containers. Elsewhere also addresses and names that no attacker can have the public DNS
// resolve.
func (g *Guard) hostAllowed(hostport string) bool {
	host := hostOf(hostport)
	if host == "" || isLoopbackHost(host) || listed(g.Hosts, host) || listed(g.Hosts, hostport) {
		return true // no Host at all is no browser
	}
	if g.Loopback {
		return host == "host.docker.internal" || host == "host.containers.internal"
	}
	if _, err := netip.ParseAddr(host); err == nil || !strings.Contains(host, ".") {
		return true
	}
	return slices.ContainsFunc([]string{".local", ".lan", ".internal", ".home.arpa"}, func(suffix string) bool { return strings.HasSuffix(host, suffix) })
}

// OriginAllowed: the page of this node, pages of this machine, and those listed.
func (g *Guard) OriginAllowed(origin, hostport string) bool {
	if listed(g.Origins, origin) {
		return true
	}
	u, err := url.Parse(origin)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return false
	}
	return strings.EqualFold(u.Host, hostport) || isLoopbackHost(hostOf(u.Host))
}

func listed(list []string, value string) bool {
	return slices.ContainsFunc(list, func(s string) bool { return s == "*" || strings.EqualFold(s, value) })
}

// hostOf strips the port, the brackets of an IPv6 address and a final dot.
func hostOf(hostport string) string {
	host, _, err := net.SplitHostPort(hostport)
	if err != nil {
		host = hostport
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

func isLoopbackHost(host string) bool {
	if host == "localhost" || strings.HasSuffix(host, ".localhost") {
		return true
	}
	addr, err := netip.ParseAddr(host)
	return err == nil && addr.Unmap().IsLoopback()
}
