package auth

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"tandem/internal/apikey"
	"tandem/node/internal/contract"
)

// Keyring compares keys by their hashes, so that neither length nor content of a key shows
// in the time a comparison takes. SetKeys must be called first.
type Keyring struct {
	// ClientSeed derives the client keys; nil: there are none. Set it before any key.
	ClientSeed []byte

	keys    atomic.Pointer[[]Caller]
	revoked atomic.Pointer[map[string]bool] // names and fingerprints of keys
	stored  atomic.Pointer[[]Caller]
	peers   atomic.Pointer[peerKeys]
	trust   atomic.Pointer[trust] // nil: no network is trusted
}

// Caller is a key without its secret.
type Caller struct {
	hash        [sha256.Size]byte
	tenant      string
	Name        string
	Fingerprint string
	scopes      Scope
	limits      KeyLimits
	allowance   *allowance
	NoDiskCache bool
	priority    int
	Label       string // see Key.Label
	Record      string // see Key.Record; "" for a key of this node's settings
	source      string

	client   *derivedKey // nil: it has no client key
	isClient bool        // the request carried the client key
}

func newCaller(k Key) Caller {
	return Caller{hash: sha256.Sum256([]byte(k.Secret)), tenant: k.Tenant(), Name: k.Name, Fingerprint: k.Fingerprint(), Label: k.Label(),
		scopes: apikey.ScopesOf(k), limits: k.Limits, allowance: newAllowance(k.Limits), NoDiskCache: k.NoDiskCache, priority: k.Priority, source: KeyFromSettings}
}

// find finds the key that a request carries; nil: it carries none that is known.
func (s *Keyring) find(r *http.Request) *Caller {
	secret, given := credential(r)
	found := withSecret(secret, s.inherited(), s.Stored(), *s.keys.Load())
	if !given {
		return nil
	}
	return found
}

// withSecret finds a key or a client key. Of equal ones it returns the last.
func withSecret(secret string, rings ...[]Caller) (found *Caller) {
	hash := sha256.Sum256([]byte(secret))
	for _, ring := range rings {
		for i := range ring { // all of them: how long it takes tells nothing
			k := &ring[i]
			if subtle.ConstantTimeCompare(hash[:], k.hash[:]) == 1 {
				found = k
			}
			if k.client != nil && subtle.ConstantTimeCompare(hash[:], k.client.hash[:]) == 1 {
				found = k.asClient()
			}
		}
	}
	return found
}

// Admit finds the key of a request and checks what it may be used for.
//
// On a trusted network an unknown key counts as none, because many clients must send some text.
// A browser lends its address, and a Basic password that it remembers, to every page that it has
// open, so the guard checks those requests.
func (s *Keyring) Admit(r *http.Request, guard *Guard) (*Caller, *contract.Error) {
	k, need := s.find(r), ScopeOf(r.URL.Path)
	if trusted := s.trusted(r); k == nil && trusted != nil && trusted.Has(need) {
		if err := guard.Check(r); err != nil {
			return nil, err
		}
		return trusted, nil
	}
	_, _, basic := r.BasicAuth()
	switch {
	case k == nil:
		return nil, errNoKey
	case s.isRevoked(k):
		return k, errRevoked
	case basic && guard.checkOrigin(r) != nil:
		return k, errBasicOrigin
	case !k.Has(need):
		return k, errScope(k, need)
	}
	return k, nil
}

// Challenge names the schemes for a 401. Some clients send a password only after a Basic
// challenge, but a browser would answer that with its own dialog instead of the web UI's.
func Challenge(h http.Header, r *http.Request) {
	h.Set("WWW-Authenticate", "Bearer")
	if !strings.HasPrefix(r.UserAgent(), "Mozilla/") {
		h.Add("WWW-Authenticate", `Basic realm="tandem"`)
	}
}

// credential is the bearer token or the Basic password, or without an Authorization header the
// value of x-api-key. A header that is there twice is none.
func credential(r *http.Request) (string, bool) {
	if values := r.Header.Values("Authorization"); len(values) > 0 {
		if _, password, ok := r.BasicAuth(); ok {
			return password, len(values) == 1 && password != ""
		}
		scheme, token, _ := strings.Cut(values[0], " ")
		token = strings.TrimSpace(token)
		return token, len(values) == 1 && strings.EqualFold(scheme, "Bearer") && token != ""
	}
	values := r.Header.Values("X-Api-Key")
	if len(values) != 1 {
		return "", false
	}
	return values[0], values[0] != ""
}

type keyOfContext struct{}

// WithCaller returns the context of a request that was admitted.
func WithCaller(ctx context.Context, k *Caller) context.Context {
	return context.WithValue(ctx, keyOfContext{}, k)
}

// CallerOf is the key of a request; nil without keys.
func CallerOf(ctx context.Context) *Caller {
	k, _ := ctx.Value(keyOfContext{}).(*Caller)
	return k
}

// Tenant is the tenant of a request; "" without keys.
func Tenant(ctx context.Context) string {
	if k := CallerOf(ctx); k != nil {
		return k.tenant
	}
	return ""
}

// Priority is the priority of a request; 0 without keys.
func Priority(ctx context.Context) int {
	if k := CallerOf(ctx); k != nil {
		return k.priority
	}
	return 0
}

// Take counts a request against the limits of its key, or refuses it.
func Take(ctx context.Context, now time.Time) error {
	if k := CallerOf(ctx); k != nil {
		if err := k.allowance.take(now); err != nil {
			return err
		}
	}
	return nil
}

// Charge counts the tokens of a request that has ended.
func Charge(ctx context.Context, now time.Time, tokens int) {
	if k := CallerOf(ctx); k != nil {
		k.allowance.charge(now, tokens)
	}
}

var errNoKey = &contract.Error{Status: http.StatusUnauthorized, Type: "invalid_request_error", Code: "invalid_api_key",
	Message: "a valid API key is required: send it as Authorization: Bearer KEY, as x-api-key, or as the password of HTTP Basic"}

var errBasicOrigin = &contract.Error{Status: http.StatusForbidden, Type: "permission_error", Code: "origin_not_allowed",
	Message: "cross-origin requests are not accepted with HTTP Basic; send the key as Authorization: Bearer KEY, or allow the origin"}

// Public says whether a request needs no key: health, the HTTPS authority, and the page, which holds no
// data. The path is compared as it was sent, so no other spelling gets through.
func Public(r *http.Request) bool {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return false
	}
	switch path := r.URL.EscapedPath(); path {
	case "/", "/ui", "/healthz", "/readyz", "/health", "/v1/health", "/livez", "/tls/ca.crt":
		return true
	default:
		return strings.HasPrefix(path, "/ui/") && CleanPath(path) && !strings.Contains(path, "%")
	}
}

// CleanPath says whether an escaped path is spelled in the one way that routes are:
// without empty or dot segments and without a backslash. Other spellings are not
// redirected, they are not found.
func CleanPath(path string) bool {
	if !strings.HasPrefix(path, "/") || strings.ContainsAny(path, "\\") {
		return false
	}
	segments := strings.Split(path[1:], "/")
	for i, s := range segments {
		if s == "." || s == ".." || s == "" && i < len(segments)-1 {
			return false
		}
	}
	return true
}

// Keys lists the keys that the node accepts, or would if they were not revoked.
func (s *Keyring) Keys() []KeyInfo {
	out := []KeyInfo{}
	for _, k := range slices.Concat(*s.keys.Load(), s.Stored(), s.inherited(), s.trustedRing()) {
		alsoOwn := k.source == keyOfPeer && slices.ContainsFunc(out, func(own KeyInfo) bool { return own.Fingerprint == k.Fingerprint })
		if !alsoOwn {
			out = append(out, s.info(&k))
		}
	}
	return out
}

func (s *Keyring) info(k *Caller) KeyInfo {
	info := KeyInfo{Name: k.Name, Fingerprint: k.Fingerprint, Scopes: k.scopes.String(), RequestsMinute: k.limits.Requests, TokensMinute: k.limits.Tokens,
		Revoked: s.isRevoked(k), NoDiskCache: k.NoDiskCache, Priority: k.priority, Source: k.source}
	if k.isClient {
		info.Name, info.Fingerprint = k.Label, k.client.fingerprint
	} else if k.client != nil {
		info.ClientRevoked = s.Revoked(k.client.fingerprint)
	}
	return info
}

// SetKeys replaces the keys, for requests that come in from then on. Their limits begin
// anew.
func (s *Keyring) SetKeys(keys []Key) {
	ring := make([]Caller, 0, len(keys))
	for _, k := range keys {
		ring = append(ring, s.withClientKey(newCaller(k)))
	}
	s.keys.Store(&ring)
}

// SetRevoked replaces the list of revoked keys: names and fingerprints. It holds for
// requests that come in from then on; those that run go on.
func (s *Keyring) SetRevoked(keys []string) {
	revoked := map[string]bool{}
	for _, k := range keys {
		revoked[k] = true
	}
	s.revoked.Store(&revoked)
}

// Revoked reports whether a name or a fingerprint is revoked.
func (s *Keyring) Revoked(key string) bool {
	revoked := s.revoked.Load()
	return revoked != nil && key != "" && (*revoked)[key]
}

func (s *Keyring) isRevoked(k *Caller) bool { return slices.ContainsFunc(k.ids(), s.Revoked) }

// ids are the entries of the list of revocations that refuse the key.
func (c *Caller) ids() []string {
	if c.isClient {
		return []string{c.client.fingerprint, c.Fingerprint, c.Name}
	}
	return []string{c.Fingerprint, c.Name}
}

// Has reports whether the key has one of some scopes.
func (c *Caller) Has(scopes Scope) bool { return apikey.Effective(c.scopes)&scopes != 0 }

// Scopes are those that the key was given.
func (c *Caller) Scopes() Scope { return c.scopes }
