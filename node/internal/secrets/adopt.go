package secrets

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"tandem/cluster/identity"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
)

// Known is the secret that a node with these settings uses, as far as this user may read it; else "".
func Known(c config.Config) string {
	read := func(file string) string {
		data, _ := datadir.ReadFile(file, 4*identity.SecretMax) // "" is the answer to any failure
		return config.FileValue(data)
	}
	given := c.Secret
	if given == "" && c.SecretFile != "" {
		given = read(c.SecretFile)
	}
	if changes, _ := ReadState(c.DataDir); given == "" || changes.Replaces(given) {
		return read(filepath.Join(c.DataDir, datadir.SecretFile))
	}
	return given
}

// ClusterKey is the key id of a data directory's secret, if its node has had peers; else "".
func ClusterKey(dataDir string) string {
	key, err := identity.KeyOf(Known(config.Config{DataDir: dataDir}))
	if err != nil || !hasHadPeers(dataDir) {
		return ""
	}
	return key.String()
}

// Adopt makes a secret that of a locked data directory. The first start with --join then drops the
// keys of the former secret.
func Adopt(dataDir, secret string) error {
	if _, err := loadAccess(config.Config{DataDir: dataDir}); err != nil {
		return err
	}
	if changes, _ := ReadState(dataDir); changes.Secret != secret {
		if err := os.Remove(filepath.Join(dataDir, datadir.SecretChangesFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return datadir.WriteFile(filepath.Join(dataDir, datadir.SecretFile), []byte(secret+"\n"))
}

// HadKey reports whether a key id names the secret in use, or one that it replaced.
func (s *Keyring) HadKey(key string) bool {
	return key == s.Identity.ClusterKeyID() || slices.ContainsFunc(s.Current().Replaced, func(r replacedSecret) bool { return r.Key == key })
}
