// Package secrets owns a node's credentials: the cluster secret and its rotation, the
// identity, API key and HTTPS authority derived from it, and the API keys that were created or revoked.
package secrets

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tandem/cluster/identity"
	"tandem/cluster/member"
	"tandem/internal/certs"
	"tandem/internal/platform"
	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
	"tandem/node/internal/mesh"
	"tandem/node/internal/proc"
)

// replacedMax is how many secrets are remembered as replaced. Settings that are older
// than so many changes are taken for those of another cluster.
const replacedMax = 16

// State is the file: what became of the secret that a node was started with. It
// is written whole, before anything else follows it, so a node that is killed at any
// moment starts with secrets that the others accept.
type State struct {
	Secret   string           `json:"secret"`             // in use
	Until    time.Time        `json:"until,omitzero"`     // replaced ones are accepted at least until then
	Replaced []replacedSecret `json:"replaced,omitempty"` // the last one first
	APIKeys  []string         `json:"api_keys,omitempty"` // that were made of replaced secrets, and used
	// Pending are the absent nodes for which replaced secrets stay accepted, for at most api.MaxAcceptOld
	// from Until on.
	Pending []member.ID `json:"pending,omitempty"`
	// Recipients are the nodes of the cluster at the time of the change. Only they may use a replaced
	// secret, and only they are sent the new one.
	Recipients []member.ID `json:"recipients,omitempty"`
}

type replacedSecret struct {
	Key    string `json:"key"`              // its public name: settings may still hold it
	Secret string `json:"secret,omitempty"` // while it is accepted
}

// accepted are the replaced secrets that others may still use.
func (c State) accepted() []string {
	var out []string
	for _, r := range c.Replaced {
		if r.Secret != "" {
			out = append(out, r.Secret)
		}
	}
	return out
}

// Replaces tells whether the cluster has replaced a secret.
func (c State) Replaces(secret string) bool {
	key, err := identity.KeyOf(secret)
	return err == nil && slices.ContainsFunc(c.Replaced, func(r replacedSecret) bool { return r.Key == key.String() })
}

// by is what holds when a later secret takes over.
func (c State) by(secret string, until time.Time) (State, error) {
	key, err := identity.KeyOf(c.Secret)
	if err != nil {
		return c, err
	}
	next := State{Secret: secret, Until: until, APIKeys: c.APIKeys}
	next.Replaced = append([]replacedSecret{{Key: key.String(), Secret: c.Secret}}, c.Replaced...)
	next.Replaced = next.Replaced[:min(len(next.Replaced), replacedMax)]
	for i := identity.SecretsMax - 1; i < len(next.Replaced); i++ {
		next.Replaced[i].Secret = ""
	}
	return next, nil
}

// done is what holds when no replaced secret is accepted any more.
func (c State) done() State {
	c.Replaced, c.Pending = slices.Clone(c.Replaced), nil
	c.Recipients = nil
	for i := range c.Replaced {
		c.Replaced[i].Secret = ""
	}
	return c
}

func ReadState(dir string) (State, error) {
	var c State
	file := filepath.Join(dir, datadir.SecretChangesFile)
	data, err := platform.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return c, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &c)
	}
	if err == nil {
		err = identity.CheckSecret(c.Secret)
	}
	if err != nil {
		return c, fmt.Errorf("%s: %w; delete the file to use the secret in the settings or in the file %s", file, err, datadir.SecretFile)
	}
	return c, nil
}

// Keyring holds the secrets of the cluster that this node knows.
type Keyring struct {
	Identity    *identity.Identity
	InitialKeys []api.Key // the API keys at the start
	Revocations *Revocations
	Store       *KeyStore
	Access      *Access
	HTTPS       *certs.Server    // nil: plain HTTP
	Catalog     *catalog.Catalog // set before the mesh opens

	env  *proc.Env
	mesh *mesh.Mesh
	api  *api.Server // set by Attach

	locked atomic.Bool // accessState.Locked

	mu struct {
		sync.Mutex
		State
		complete time.Time // since when all that are present have the one in use; zero: they have not
		problem  string    // why one of them has not, in words
	}
}

// Open finds the secret of the cluster: given, in a file, or made by this node and
// kept in the data folder. One that the cluster has replaced stands for what replaced it.
func Open(env *proc.Env, mesh *mesh.Mesh) (*Keyring, error) {
	s := &Keyring{env: env, mesh: mesh}
	changes, err := ReadState(s.env.Config.DataDir)
	if err != nil {
		return nil, err
	}
	access, err := loadAccess(s.env.Config)
	if err != nil {
		return nil, err
	}
	given, err := givenSecret(s.env.Config, changes.Secret)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(s.env.Config.DataDir, datadir.SecretFile)
	if used := AsUsed(s.env.Config.DataDir, changes, given); used != given {
		if given = used; !changes.Replaces(given) {
			s.env.Log.Warn("the cluster's secret contains a byte order mark, which new nodes ignore; run `tandem cluster rotate-secret` before adding one")
		}
	}
	switch {
	case changes.Replaces(given):
		if s.env.Config.Secret != "" || s.env.Config.SecretFile != "" {
			s.env.Log.Warn("the configured cluster secret has been rotated; the new one is used: copy it into the settings", "new", file)
		}
	case given != changes.Secret: // the owner has decided
		changes = State{Secret: given}
	}
	// Also one that was given is kept: the next start, or doctor, may not be told.
	if kept, err := platform.ReadFile(file); err != nil || strings.TrimSpace(string(kept)) != changes.Secret {
		if err := datadir.WriteFile(file, []byte(changes.Secret+"\n")); err != nil {
			return nil, err
		}
	}
	s.mu.State = changes
	if s.Identity, err = identity.NewAt(config.Clock(env.Config), changes.Secret, member.ID(env.ID), changes.accepted()...); err != nil {
		return nil, fmt.Errorf("--secret: %w", err)
	}
	s.Identity.LimitOlder(changes.Recipients)
	if access, err = s.settleAccess(access); err != nil {
		return nil, err
	}
	s.Access = newAccess(s, access)
	if s.InitialKeys, err = s.apiKeys(changes); err != nil {
		return nil, err
	}
	if s.Revocations, err = openRevocations(s); err != nil {
		return nil, err
	}
	if s.HTTPS, err = s.openHTTPS(); err != nil {
		return nil, err
	}
	s.Store = openKeyStore(s)
	if len(s.InitialKeys) == 0 && !access.Inherits && len(env.Config.TrustNetworks) > 0 {
		env.Log.Warn("--trust-network has no effect, because only this machine can reach the node; add --listen 0.0.0.0:9494")
	}
	return s, nil
}

// Attach keeps a server's keys and revocations up to date. Call it before the mesh opens.
func (s *Keyring) Attach(server *api.Server) {
	s.api = server
	revoked, _ := s.Revocations.current()
	server.SetRevoked(revoked.all())
	s.Access.mu.Lock()
	defer s.Access.mu.Unlock()
	s.Access.applyPeersLocked()
}

// givenSecret is the secret that the settings or the data folder name. If there is none,
// it is known, or made.
func givenSecret(c config.Config, known string) (string, error) {
	if c.Secret != "" {
		return c.Secret, nil
	}
	file := c.SecretFile
	if file == "" {
		file = filepath.Join(c.DataDir, datadir.SecretFile)
	}
	data, err := platform.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) && c.SecretFile == "" {
		if known == "" {
			known = rand.Text()
		}
		data = []byte(known + "\n")
		err = datadir.WriteFile(file, data)
	}
	if err != nil {
		return "", fmt.Errorf("the cluster's secret: %w", err)
	}
	secret := config.FileValue(data)
	if err := config.CheckSecret(secret); err != nil {
		return "", fmt.Errorf("%s: the secret %w", file, err)
	}
	return secret, nil
}

// AsUsed returns a secret as this node's cluster knows it. Releases up to 0.2.0 took a file's byte
// order mark for a part of the secret, and a node that has had peers must go on doing so.
func AsUsed(dataDir string, changes State, secret string) string {
	marked := "\ufeff" + secret
	kept, _ := platform.ReadFile(filepath.Join(dataDir, datadir.SecretFile)) // without it, the node has not run
	_, err := os.Stat(filepath.Join(dataDir, "peers"))
	if changes.Replaces(marked) || err == nil && strings.TrimSpace(string(kept)) == marked {
		return marked
	}
	return secret
}

// Current is what holds at this moment.
func (s *Keyring) Current() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.State
}

// take goes over to a later secret, unless this node has an even later one. What it
// replaces is accepted at least until a time.
func (s *Keyring) take(secret string, until time.Time, pending, recipients []member.ID) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !identity.Later(secret, s.mu.Secret) {
		return nil
	}
	next, err := s.mu.by(secret, until)
	if err != nil {
		return err
	}
	if made := madeKey(s.Identity); len(s.env.Config.APIKeys) == 0 && config.FirstKey(s.env.Config) == made {
		next.APIKeys = append([]string{made}, next.APIKeys...)
		next.APIKeys = next.APIKeys[:min(len(next.APIKeys), replacedMax)]
	}
	next.Pending, s.mu.complete = pending, time.Time{}
	next.Recipients = recipients
	return s.useLocked(next)
}

// useLocked keeps what holds from now on, and then has everything follow it.
func (s *Keyring) useLocked(next State) error {
	data, err := json.MarshalIndent(next, "", "  ")
	if err == nil {
		err = datadir.WriteFile(filepath.Join(s.env.Config.DataDir, datadir.SecretChangesFile), append(data, '\n'))
	}
	if err != nil {
		return fmt.Errorf("the cluster's secret cannot be saved: %w", err)
	}
	s.mu.State = next
	if next.Recipients != nil { // otherwise no replaced secret is left
		s.Identity.LimitOlder(next.Recipients)
	}
	if err := errors.Join(s.Identity.Use(next.Secret, next.accepted()...), s.mesh.Gossip.SecretsChanged()); err != nil {
		return err
	}
	if err := datadir.WriteFile(filepath.Join(s.env.Config.DataDir, datadir.SecretFile), []byte(next.Secret+"\n")); err != nil {
		return err
	}
	return s.refreshKeysLocked()
}

// refreshKeysLocked gives the API the generated keys of the present secrets.
func (s *Keyring) refreshKeysLocked() error {
	defer s.Access.Wake()
	if len(s.env.Config.APIKeys) > 0 {
		return nil
	}
	keys, err := s.apiKeys(s.mu.State)
	if err != nil {
		return err
	}
	s.api.SetKeys(keys)
	return nil
}

// ClientKeySeed derives client keys. It is the same on all nodes, and outlasts a rotation.
func (s *Keyring) ClientKeySeed() []byte {
	block := s.Identity.BlockKey()
	seed := sha256.Sum256(append([]byte("tandem client keys\x00"), block[:]...))
	return seed[:]
}

// madeKeyName is the name of the API key that nodes make, and so its tenant: KV that was
// kept for one outlives it.
const madeKeyName = api.GeneratedKeyName

// madeKey is the API key that all nodes with a secret make if they are given none.
func madeKey(id *identity.Identity) string {
	key := id.Derive("tandem api key 1")
	return "sk-tandem-" + base32.StdEncoding.EncodeToString(key[:])[:26]
}

// apiKeys are the configured keys. A node that is locked or listens beyond loopback has one:
// without --api-key it makes one of the cluster's secret, so that it is the same on all
// nodes, and keeps it. Who knew a secret that was replaced could make its key, too: that
// is then good for answers only.
func (s *Keyring) apiKeys(changes State) ([]api.Key, error) {
	var keys []api.Key
	for _, v := range s.env.Config.APIKeys {
		k, err := api.ParseKey(v)
		if err != nil {
			return nil, fmt.Errorf("--api-key: %w", err)
		}
		keys = append(keys, k)
	}
	if !s.usesGeneratedKey() {
		return keys, nil
	}
	file := filepath.Join(s.env.Config.DataDir, datadir.APIKeyFile)
	data, err := platform.ReadFile(file)
	key := config.FileValue(data)
	if errors.Is(err, os.ErrNotExist) || slices.Contains(changes.APIKeys, key) {
		key = madeKey(s.Identity)
		err = datadir.WriteFile(file, []byte(key))
	}
	if err != nil {
		return nil, err
	}
	if err := config.CheckAPIKey(key); err != nil {
		return nil, fmt.Errorf("%s: %w; delete the file to get a new key", file, err)
	}
	keys = append(keys, api.Key{Name: madeKeyName, Secret: key})
	for _, old := range changes.APIKeys {
		keys = append(keys, api.Key{Name: madeKeyName, Secret: old, Scopes: api.ScopeInfer})
	}
	return keys, nil
}
