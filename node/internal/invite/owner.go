package invite

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"sync"
)

// ownerTokenLength gives 130 bits, and an address that fits a terminal of 80 columns.
const ownerTokenLength = 26

// Owner holds the token with which one browser may add machines to a node without API keys, or get a key from one with them.
// It is stored nowhere, so a restart ends it, as does a new cluster secret.
type Owner struct {
	secret func() string

	mu    sync.Mutex
	nonce string
}

// NewOwner takes the source of the current cluster secret.
func NewOwner(secret func() string) *Owner { return &Owner{secret: secret, nonce: rand.Text()} }

// Token returns the valid token.
func (o *Owner) Token() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.tokenLocked()
}

// Accepts reports whether token is the valid one.
func (o *Owner) Accepts(token string) bool { return hmac.Equal([]byte(token), []byte(o.Token())) }

// Exchange replaces the valid token with a new one. The web UI does that first, because other
// accounts can see the printed address among a browser's arguments.
func (o *Owner) Exchange(token string) (next string, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !hmac.Equal([]byte(token), []byte(o.tokenLocked())) {
		return "", false
	}
	o.nonce = rand.Text()
	return o.tokenLocked(), true
}

func (o *Owner) tokenLocked() string {
	mac := hmac.New(sha256.New, []byte(o.nonce))
	mac.Write([]byte(o.secret()))
	return base32.StdEncoding.EncodeToString(mac.Sum(nil))[:ownerTokenLength]
}
