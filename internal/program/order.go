package program

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base32"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	// BytesMax bounds a program.
	BytesMax    = 1 << 30
	buildsMax   = 16
	signedLabel = "tandem upgrade order 1\n"
)

// Order asks nodes to run another version.
type Order struct {
	Version string    `json:"version"`
	Issued  time.Time `json:"issued"` // identifies it; a node takes no order older than its last
	Builds  []Build   `json:"builds"` // in the order of preference
	// Committed is the Unix time of the version's commit; 0 if that is unknown.
	Committed int64 `json:"committed,omitempty"`
	// Back asks each node to return to the program that it has kept. Such an order has no builds.
	Back bool `json:"back,omitempty"`
}

// Build is a program for one platform.
type Build struct {
	Platform string `json:"platform"`
	SHA256   string `json:"sha256"`
	Size     int64  `json:"size"`
}

// Signed is an Order as it is stored and sent.
type Signed struct {
	Order     []byte `json:"order"` // JSON
	Key       []byte `json:"key"`   // Ed25519
	Signature []byte `json:"signature"`
}

var (
	digestForm  = regexp.MustCompile(`^[0-9a-f]{64}$`)
	versionForm = regexp.MustCompile(`^\w[\w.+~-]{0,63}$`)
	keyIDForm   = regexp.MustCompile(`^[a-z2-7]{26}$`)
)

// keyID is how people and the file of allowed keys name a key: 128 bits of its digest.
func keyID(key ed25519.PublicKey) string {
	sum := sha256.Sum256(key)
	return strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(sum[:16]))
}

func sign(o Order, key ed25519.PrivateKey) (Signed, error) {
	data, err := json.Marshal(o)
	return Signed{Order: data, Key: key.Public().(ed25519.PublicKey), Signature: ed25519.Sign(key, append([]byte(signedLabel), data...))}, err
}

// Open verifies the signature, and returns the order and the id of its key. Whether that key is
// allowed is for the caller to check.
func (s Signed) Open() (o Order, key string, err error) {
	if len(s.Key) != ed25519.PublicKeySize || !ed25519.Verify(s.Key, append([]byte(signedLabel), s.Order...), s.Signature) {
		return Order{}, "", errors.New("the order's signature is not valid")
	}
	if err := json.Unmarshal(s.Order, &o); err != nil {
		return Order{}, "", err
	}
	malformed := func(b Build) bool { return !digestForm.MatchString(b.SHA256) || b.Size <= 0 || b.Size > BytesMax }
	if !versionForm.MatchString(o.Version) || len(o.Builds) > buildsMax || slices.ContainsFunc(o.Builds, malformed) {
		return Order{}, "", errors.New("the order is malformed")
	}
	return o, keyID(s.Key), nil
}

// CheckKeyID refuses what cannot be the id of a key.
func CheckKeyID(id string) error {
	if !keyIDForm.MatchString(id) {
		return fmt.Errorf("%.64q is not the id of a key; allowed: the 26 characters that `tandem upgrade` prints on the other machine", id)
	}
	return nil
}
