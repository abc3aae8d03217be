package api

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"tandem/node/api/internal/auth"
)

// Inviter issues invitations to new machines. Values are encoded as JSON.
type Inviter interface {
	Invite(ctx context.Context, valid time.Duration) (any, error)
	// CheckSecret returns an error unless it is given the cluster secret, or the owner's token.
	CheckSecret(secret string) error
}

// How long an invitation is valid.
const (
	DefaultInvitationTime = 15 * time.Minute
	MaxInvitationTime     = time.Hour
)

// clusterInvite serves POST /admin/cluster/invite {"seconds": 900, "secret": ...}.
func (s *Server) clusterInvite(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Inviter == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	seconds, secret := int(DefaultInvitationTime/time.Second), ""
	o.integer("seconds", &seconds, 1, int(MaxInvitationTime/time.Second))
	o.text("secret", &secret, MaxBody)
	w.Header().Set("Cache-Control", "no-store")
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) {
		if err := s.mayInvite(r, secret, errNeedsHTTPS); err != nil {
			return nil, err
		}
		return s.cfg.Inviter.Invite(ctx, time.Duration(seconds)*time.Second)
	})
}

// typedCodeMax leaves room for the separators of a pasted code.
const typedCodeMax = 256

// clusterAdmit serves POST /admin/cluster/admit {"code": ..., "secret": ...}.
func (s *Server) clusterAdmit(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Inviter == nil || s.cfg.Admit == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	var code, secret string
	o.text("code", &code, typedCodeMax)
	o.text("secret", &secret, MaxBody)
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) {
		if err := s.mayInvite(r, secret, errCodeNeedsHTTPS); err != nil {
			return nil, err
		}
		return s.cfg.Admit(ctx, code)
	})
}

// signIn serves POST /admin/sign-in {"secret": ...}.
func (s *Server) signIn(w http.ResponseWriter, r *http.Request) {
	if s.cfg.SignIn == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	var secret string
	o.text("secret", &secret, MaxBody)
	o.flag("create_key", new(bool)) // for signInWithKey; the page does not know which of the two answers
	w.Header().Set("Cache-Control", "no-store")
	s.adminAnswer(w, r, o.end(w, err), func(context.Context) (any, error) {
		switch {
		case auth.CallerOf(r.Context()) != nil && secret == "":
			return nil, BadRequest("Authorization", "Authorization: an API key needs no sign-in; enter it in the web UI")
		case secret != "" && !confidential(r):
			return nil, errNeedsHTTPS
		}
		token, ok := s.cfg.SignIn(cmp.Or(secret, bearerToken(r)))
		switch {
		case ok:
			return map[string]string{"token": token}, nil
		case secret != "":
			return nil, BadRequest("secret", "secret: it is not the cluster secret, which is in the node's data directory")
		}
		return nil, BadRequest("Authorization", "Authorization: the token is wrong or was already used; the address that the node or `tandem service status` prints on a terminal signs in one browser. `tandem invite` needs no sign-in")
	})
}

func bearerToken(r *http.Request) string {
	return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
}

// mayInvite guards what yields the cluster secret. A node without API keys serves only those who know that,
// or have the token from its terminal.
func (s *Server) mayInvite(r *http.Request, secret string, overPlainHTTP error) error {
	if !confidential(r) {
		return overPlainHTTP
	}
	if auth.CallerOf(r.Context()) == nil {
		return s.cfg.Inviter.CheckSecret(cmp.Or(secret, bearerToken(r)))
	}
	return nil
}

var errCodeNeedsHTTPS = &Error{Status: http.StatusForbidden, Type: "invalid_request_error", Code: "needs_https",
	Message: "a code is not accepted from another machine over plain HTTP, where others could read it and get the cluster secret; restart the new node for a fresh code, and run `tandem invite CODE` on a machine of the cluster, or start this node with --tls auto"}

var errNeedsHTTPS = &Error{Status: http.StatusForbidden, Type: "invalid_request_error", Code: "needs_https",
	Message: "neither an invitation nor the cluster secret is sent to another machine over plain HTTP, where others could read it; run `tandem invite` on the node's machine, or start the node with --tls auto"}

// confidential reports whether a request is encrypted or comes from this machine.
func confidential(r *http.Request) bool {
	from, _ := netip.ParseAddrPort(r.RemoteAddr) // the zero value matches nothing
	local, _ := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return r.TLS != nil || from.Addr().IsLoopback() || local != nil && local.AddrPort().Addr().Unmap() == from.Addr().Unmap()
}
