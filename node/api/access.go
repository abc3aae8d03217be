package api

import (
	"cmp"
	"context"
	"net/http"
	"strings"

	"tandem/node/api/internal/auth"
)

// Access is the cluster's say in who may use a node.
type Access interface {
	// AwaitPolicy returns once a node without keys knows whether its cluster requires one, and has
	// called RequireKey if so. It waits a few seconds at most.
	AwaitPolicy(ctx context.Context) *Error
	// Lock makes the node require a key, also after a restart. Its value is encoded as JSON.
	Lock() (any, error)
	// SendsSecretInTheClear reports whether an administrator on another machine gets the cluster
	// secret over plain HTTP, as up to release 0.3.0.
	SendsSecretInTheClear() bool
}

// RequireKey makes a key necessary from now on. Administrative requests without one are cancelled.
func (s *Server) RequireKey() {
	if !s.RequiresKey() {
		s.keys.Trust(s.cfg.TrustedNetworks)
		s.lock()
	}
}

// RequiresKey reports whether requests need a key. A handler asks auth.CallerOf instead, because its
// request may have been admitted before.
func (s *Server) RequiresKey() bool { return s.locked.Err() != nil }

// SharedKeys describes the keys of SetKeys, without their secrets, for SetPeerKeys of other nodes.
func (s *Server) SharedKeys() []string { return s.keys.Shared() }

// SetPeerKeys replaces the SharedKeys of other nodes, which can then be revoked from here. With
// inherit they are also accepted. Calls must not overlap.
func (s *Server) SetPeerKeys(shared []string, inherit bool) { s.keys.SetPeers(shared, inherit) }

// ClientKey returns the key that is derived from one of SetKeys and can only use models; "" if
// there is none.
func (s *Server) ClientKey(secret string) string { return s.keys.ClientKey(s.keys.Own(secret)) }

// ClientTenants returns a key without a secret for the tenant of each client key.
func (s *Server) ClientTenants() (keys []Key) {
	for _, k := range s.Keys() {
		keys = append(keys, Key{Name: auth.ClientName(cmp.Or(k.Name, k.Fingerprint))})
	}
	return keys
}

// checkKeyless reports whether a request needs no key, and then whether it may pass.
func (s *Server) checkKeyless(r *http.Request) (keyless bool, err *Error) {
	if s.RequiresKey() {
		return false, nil
	}
	if err := s.guard.Check(r); err != nil {
		return true, err
	}
	actsOnCluster := audited(r) || strings.HasPrefix(r.URL.Path, "/admin/nodes/")
	if actsOnCluster && s.cfg.Access != nil {
		err = s.cfg.Access.AwaitPolicy(r.Context())
	}
	return !s.RequiresKey(), err
}

var errNowLocked = &Error{Status: http.StatusUnauthorized, Type: "invalid_request_error", Code: "invalid_api_key",
	Message: "this node requires an API key from now on; send the request again with one"}

type keylessKey struct{}

// lockedSince reports whether a context of untilLocked has ended, or is about to.
func (s *Server) lockedSince(ctx context.Context) bool {
	return ctx.Value(keylessKey{}) != nil && s.RequiresKey()
}

// untilLocked returns a context that ends when a key becomes required.
func (s *Server) untilLocked(parent context.Context) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(context.WithValue(parent, keylessKey{}, true))
	unregister := context.AfterFunc(s.locked, func() { cancel(errNowLocked) })
	return ctx, func() {
		unregister()
		cancel(nil)
	}
}

// lockNode serves POST /admin/keys/lock.
func (s *Server) lockNode(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Access == nil {
		notFound(w, r)
		return
	}
	o, err := s.adminBody(w, r)
	s.adminAnswer(w, r, o.end(w, err), func(context.Context) (any, error) { return s.cfg.Access.Lock() })
}

// ownKey serves GET /auth/key: what the caller may do, and the key to give to its clients.
func (s *Server) ownKey(w http.ResponseWriter, r *http.Request) {
	response := struct {
		Required  bool     `json:"key_required"`
		Name      string   `json:"name,omitempty"`
		Scopes    []string `json:"scopes"`
		ClientKey string   `json:"client_key,omitempty"`
	}{Scopes: auth.ScopeAny.Names()}
	if k := auth.CallerOf(r.Context()); k != nil {
		response.Required, response.Name, response.Scopes, response.ClientKey = true, k.Label, k.Scopes().Names(), s.keys.ClientKey(k)
	}
	w.Header().Set("Cache-Control", "no-store")
	writeJSON(w, http.StatusOK, response)
}
