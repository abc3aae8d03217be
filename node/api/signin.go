package api

import (
	"context"
	"crypto/rand"
	"net/http"
	"strings"

	"tandem/node/api/internal/auth"
)

const signInRoute = "/admin/sign-in"

// redeemsOwnerToken reports whether a request to a node that requires a key is the sign-in of the
// printed address. If so, that token is used up.
func (s *Server) redeemsOwnerToken(r *http.Request) bool {
	isSignIn := r.Method == http.MethodPost && r.URL.EscapedPath() == signInRoute
	return isSignIn && s.cfg.RedeemOwnerToken != nil && confidential(r) && s.cfg.RedeemOwnerToken(bearerToken(r))
}

// signInWithKey serves POST /admin/sign-in {"create_key": true} after redeemsOwnerToken. A browser
// gets a key of its own, so that it stays signed in over restarts and can be signed out alone. One
// that has a key only uses the token up.
func (s *Server) signInWithKey(w http.ResponseWriter, r *http.Request) {
	o, err := s.adminBody(w, r)
	var create bool
	o.flag("create_key", &create)
	w.Header().Set("Cache-Control", "no-store")
	s.adminAnswer(w, r, o.end(w, err), func(ctx context.Context) (any, error) {
		if !create {
			return struct{}{}, nil
		}
		key, err := auth.NewKey("browser-"+strings.ToLower(rand.Text()[:6]), "infer+admin")
		if err != nil {
			return nil, err
		}
		if err := s.mayStore(key); err != nil {
			return nil, err
		}
		if err := s.cfg.KeyStore.StoreKey(ctx, key.Record()); err != nil {
			return nil, err
		}
		return CreatedKey{Name: key.Name, Key: key.Secret, Fingerprint: key.Fingerprint(), Scopes: key.Scopes.String()}, nil
	})
}
