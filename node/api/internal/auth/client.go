package auth

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
)

// A client key is derived from another key, and has only the scope infer. It needs no storage and
// no quorum. It shares its parent's limits, options, usage and revocation, but is a tenant of its
// own: cache hits would otherwise reveal the parent's prompts. The seed keeps its holder from
// testing guesses of the parent.

// derivedKey identifies a client key.
type derivedKey struct {
	hash        [sha256.Size]byte
	fingerprint string
}

// ClientName is the name and tenant of the client key of a key with a label. No other key can have it.
func ClientName(label string) string { return label + "/client" }

func (s *Keyring) clientSecret(parent *Caller) string {
	mac := hmac.New(sha256.New, s.ClientSeed)
	mac.Write([]byte("tandem client key 1"))
	mac.Write(parent.hash[:])
	return generatedPrefix + "client-" + base32.StdEncoding.EncodeToString(mac.Sum(nil))[:26]
}

// withClientKey gives a client key to each key that can use models. That includes those that can
// do no more, so that clients keep working when the parent loses its other scopes.
func (s *Keyring) withClientKey(c Caller) Caller {
	if s.ClientSeed != nil && c.Has(ScopeInfer) {
		secret := s.clientSecret(&c)
		c.client = &derivedKey{sha256.Sum256([]byte(secret)), Key{Secret: secret}.Fingerprint()}
	}
	return c
}

// asClient is the caller of a request that carries the client key of c.
func (c *Caller) asClient() *Caller {
	client := *c
	client.isClient, client.scopes, client.Label = true, ScopeInfer, ClientName(c.Label)
	client.tenant = Key{Name: client.Label}.Tenant()
	return &client
}

// ClientKey returns the client key of a key that can do more than use models; "" for other keys,
// and if it is revoked.
func (s *Keyring) ClientKey(parent *Caller) string {
	if parent == nil || parent.client == nil || parent.scopes == ScopeInfer || s.isRevoked(parent.asClient()) {
		return ""
	}
	return s.clientSecret(parent)
}

// Own finds a key of this node's settings by its secret; nil if there is none.
func (s *Keyring) Own(secret string) *Caller { return withSecret(secret, *s.keys.Load()) }
