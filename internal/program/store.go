package program

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	random "math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"regexp"

	"tandem/atomicfile"
	"tandem/internal/ownfiles"
	"tandem/internal/platform"
)

// Dir is the directory of upgrades in a data directory.
const Dir = "upgrade"

const (
	keyFile      = "key"      // the seed of this machine's signing key
	allowedFile  = "allowed"  // the ids of other machines' keys, one on each line
	previousFile = "previous" // the program that the last upgrade replaced
	recordMax    = 1 << 20

	// recordVersion changes only if a field changes its meaning. Readers ignore unknown fields.
	recordVersion = 1
)

// Record names a JSON file of a Store.
type Record string

// The records.
const (
	// OrderRecord is a Signed order that the owner has given, until the node starts it.
	OrderRecord Record = "order.json"
	// ProgressRecord belongs to the node that carries an order to the others.
	ProgressRecord  Record = "progress.json"
	attemptRecord   Record = "attempt.json"
	trialRecord     Record = "trial.json"
	installedRecord Record = "installed.json"
	previousRecord  Record = "previous.json"
	machinesRecord  Record = "machines.json"
)

// Store is the directory of upgrades. Root may change that of a service: it follows no link out of
// the data directory, and gives its files to the directory's owner.
type Store struct{ DataDir string }

// Path is where the program with a digest is, or would be.
func (s Store) Path(sha256 string) string { return filepath.Join(s.DataDir, Dir, "tandem-"+sha256) }

func (s Store) read(name string) ([]byte, error) {
	f, err := os.OpenInRoot(s.DataDir, path.Join(Dir, name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, recordMax))
}

// write replaces a file atomically, unless fill fails.
func (s Store) write(name string, mode fs.FileMode, fill func(io.Writer) error) error {
	root, err := os.OpenRoot(s.DataDir)
	if err != nil {
		return err
	}
	defer root.Close()
	owner, err := root.Stat(".")
	if err != nil {
		return err
	}
	if err := makeDir(root, owner); err != nil {
		return err
	}
	name = path.Join(Dir, name)
	temporary := fmt.Sprintf("%s.new%d", name, random.Uint32())
	f, err := root.OpenFile(temporary, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	defer root.Remove(temporary) // unless it was renamed
	if err := errors.Join(platform.GiveTo(f, owner), fill(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := root.Rename(temporary, name); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Join(s.DataDir, Dir))
}

func makeDir(root *os.Root, owner fs.FileInfo) error {
	if err := root.Mkdir(Dir, 0o700); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	dir, err := root.Open(Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	return platform.GiveTo(dir, owner)
}

func (s Store) writeText(name, text string) error {
	return s.write(name, 0o600, func(w io.Writer) error {
		_, err := io.WriteString(w, text)
		return err
	})
}

type envelope[T any] struct {
	Version int `json:"v"`
	Value   T   `json:"value"`
}

// Load reads a record, and reports whether there is one that it understands.
func (s Store) Load(r Record, into any) bool {
	var stored envelope[json.RawMessage]
	data, err := s.read(string(r))
	return err == nil && json.Unmarshal(data, &stored) == nil && stored.Version == recordVersion && json.Unmarshal(stored.Value, into) == nil
}

// Save writes a record.
func (s Store) Save(r Record, value any) error {
	data, err := json.Marshal(envelope[any]{recordVersion, value})
	if err != nil {
		return err
	}
	return s.writeText(string(r), string(data)+"\n")
}

// Delete removes a record, if there is one.
func (s Store) Delete(r Record) error {
	if err := os.Remove(filepath.Join(s.DataDir, Dir, string(r))); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Add stores the program that fill writes, if it has the size and digest of a build.
func (s Store) Add(b Build, fill func(io.Writer) error) error {
	return s.write(filepath.Base(s.Path(b.SHA256)), 0o700, func(w io.Writer) error {
		hash := sha256.New()
		if err := fill(io.MultiWriter(w, hash)); err != nil {
			return err
		}
		if hex.EncodeToString(hash.Sum(nil)) != b.SHA256 {
			return errors.New("the program does not match the digest in the order")
		}
		return nil
	})
}

// Has reports whether a build is stored and intact.
func (s Store) Has(b Build) bool { return hasDigest(s.Path(b.SHA256), b.SHA256) }

func hasDigest(file, sha256 string) bool {
	b, err := buildOf(file)
	return err == nil && b.SHA256 == sha256
}

// buildOf describes a program of this platform.
func buildOf(file string) (Build, error) {
	info, err := os.Stat(file)
	if err != nil {
		return Build{}, err
	}
	hash := sha256.New()
	if err := contentOf(file)(hash); err != nil {
		return Build{}, err
	}
	return Build{Platform: platform.Name, SHA256: hex.EncodeToString(hash.Sum(nil)), Size: info.Size()}, nil
}

func contentOf(file string) func(io.Writer) error {
	return func(w io.Writer) error {
		f, err := platform.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = io.Copy(w, io.LimitReader(f, BytesMax))
		return err
	}
}

var programName = regexp.MustCompile(`^` + ownfiles.ProgramName + `$`)

// Discard deletes the copies of an order's programs, except for the one that the node runs from here.
func (s Store) Discard(builds ...Build) {
	var current installed
	s.Load(installedRecord, &current)
	for _, b := range builds {
		if file := s.Path(b.SHA256); b.SHA256 != current.SHA256 && programName.MatchString(filepath.Base(file)) {
			_ = os.Remove(file) // most builds were never fetched
		}
	}
}
