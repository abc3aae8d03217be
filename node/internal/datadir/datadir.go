// Package datadir manages a node's data directory: its lock, the node id, file modes, free
// space, and the small state files in it.
package datadir

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"tandem/atomicfile"
	"tandem/internal/platform"
)

// DiskBudgetFile, in the data directory, holds the last start's --kv-disk in decimal bytes.
const DiskBudgetFile = "kv-disk-budget"

// Files of the data folder. The first is for people and for nodes that nobody gives a
// secret at this start; the second says what is true since the cluster has changed it.
const (
	SecretFile        = "secret"
	SecretChangesFile = "secret-changes"
)

// APIKeyFile holds the generated admin key, and AccessFile whether the node requires a key.
const (
	APIKeyFile = "api-key"
	AccessFile = "access.json"
)

// RaftDir holds the Raft state, and RaftAloneDir the one that a node had before it joined a cluster.
const (
	RaftDir      = "raft"
	RaftAloneDir = "raft-alone"
)

// ReleasesDir holds the release files and engine archives that the owner offers to new machines.
const ReleasesDir = "releases"

// SettingsFile is the config file that `tandem config set` writes.
const SettingsFile = "settings.yaml"

const SelfBenchFile = "self-bench.json"

// LayoutsFile has the results of the trials of layouts.
const LayoutsFile = "layouts.json"

// KeyUsageFile holds the requests and tokens of each API key.
const KeyUsageFile = "key-usage.json"

// HistoryDir holds the totals of the last month, the request log, copies of peers' totals, and the node's log.
const HistoryDir = "history"

// NearestExisting is the nearest folder above that is there.
func NearestExisting(dir string) string {
	for {
		if _, err := os.Stat(dir); err == nil {
			return dir
		}
		up := filepath.Dir(dir)
		if up == dir {
			return dir
		}
		dir = up
	}
}

// Size is the size of the files of a folder.
func Size(dir string) (sum int64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil // what is not there counts nothing
		}
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			sum += info.Size()
		}
		return nil
	})
	return sum
}

// ReadFile reads a file of at most so many bytes.
func ReadFile(name string, most int64) ([]byte, error) {
	f, err := platform.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, most))
}

// WriteFile atomically replaces a file that is private to the user.
func WriteFile(name string, data []byte) error { return atomicfile.Write(name, data, 0o600) }

// Cause says why a file could not be written, without its path.
func Cause(err error) string {
	if platform.NoSpace(err) {
		return "the disk is full"
	}
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return err.Error()
}

// Lock makes and marks the folder and takes its lock, which ends with platform.Unlock or the process.
// It refuses what Check refuses.
func Lock(dir string) (*os.File, error) {
	if err := Check(dir); err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	if err := platform.MkdirPrivate(dir); err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	f, err := platform.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	if locked, err := platform.TryLock(f); !locked {
		f.Close()
		if err == nil {
			return nil, fmt.Errorf("--data-dir: %s is in use by another tandem process; stop that first, or give a second node its own --data-dir, --name, --listen, --gossip and --peer. "+
				"To see a cluster on one machine, run `tandem demo`", dir)
		}
		return nil, fmt.Errorf("--data-dir: lock %s: %w", dir, err)
	}
	// On a full disk, a node that has run must still start; its id identifies the directory.
	if err := adopt(dir); err != nil && !IsOurs(dir) {
		_ = platform.Unlock(f)
		return nil, fmt.Errorf("--data-dir: %w", err)
	}
	return f, nil
}

// Create makes and marks a directory, unless it is tandem's already.
func Create(dir string) error {
	if IsOurs(dir) {
		return nil
	}
	lock, err := Lock(dir)
	if err != nil {
		return err
	}
	return platform.Unlock(lock)
}

// LockedBy tells whether a process has the lock of a data folder, and which, if the
// system tells that. The lock itself is left alone.
func LockedBy(dir string) (pid int, held bool) {
	f, err := platform.Open(filepath.Join(dir, "lock"))
	if err != nil {
		return 0, false
	}
	defer platform.Unlock(f)
	if free, _ := platform.TryLockShared(f); free {
		return 0, false
	}
	return platform.LockHolder(f), true
}

// NodeID reads the identity of this node, or makes one: random, so that neither
// a new address nor a new name is a new node.
func NodeID(file string) (string, error) {
	data, err := platform.ReadFile(file)
	if err == nil {
		id := strings.TrimSpace(string(data))
		if !isNodeID(id) {
			return "", fmt.Errorf("%s: %q is not 32 hexadecimal digits; delete the file to get a new identity", file, id)
		}
		return id, nil
	}
	if !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	raw := make([]byte, 16)
	rand.Read(raw)
	id := hex.EncodeToString(raw)
	return id, WriteFile(file, []byte(id+"\n"))
}

func isNodeID(id string) bool {
	raw, err := hex.DecodeString(id)
	return err == nil && len(raw) == 16
}
