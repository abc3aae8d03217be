package program

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/internal/platform"
)

// key returns this machine's signing key, and makes it the first time.
func (s Store) key() (ed25519.PrivateKey, error) {
	text, err := s.read(keyFile)
	if errors.Is(err, fs.ErrNotExist) {
		seed := make([]byte, ed25519.SeedSize)
		rand.Read(seed)
		return ed25519.NewKeyFromSeed(seed), s.writeText(keyFile, hex.EncodeToString(seed)+"\n")
	} else if err != nil {
		return nil, err
	}
	seed, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is damaged; delete it, and allow the new key on the other machines", filepath.Join(s.DataDir, Dir, keyFile))
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// KeyID is what other machines allow so that they follow this one's orders.
func (s Store) KeyID() (string, error) {
	key, err := s.key()
	if err != nil {
		return "", err
	}
	return keyID(key.Public().(ed25519.PublicKey)), nil
}

// Issue signs an order for this program and stores it for the node. Its builds must be stored already.
func (s Store) Issue(version string, builds []Build, now time.Time) error {
	return s.issue(Order{Version: version, Issued: now.UTC(), Builds: builds, Committed: commitTime()})
}

func (s Store) issue(order Order) error {
	key, err := s.key()
	if err != nil {
		return err
	}
	if last := s.Attempt().Issued; !order.Issued.After(last) { // a clock was wrong
		order.Issued = last.Add(time.Second)
	}
	signed, err := sign(order, key)
	if err != nil {
		return err
	}
	return s.Save(OrderRecord, signed)
}

// SetAside renames the signing key and the orders, which a clone must not use.
func (s Store) SetAside() error {
	for _, name := range []string{keyFile, string(OrderRecord), string(ProgressRecord)} {
		file := filepath.Join(s.DataDir, Dir, name)
		if err := platform.Rename(file, file+".original"); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Machine is the node that an allowed key belongs to.
type Machine struct {
	ID   string `json:"id"`
	Name string `json:"name"`
}

// permissions serializes this process's changes of the allowed keys and their machines.
var permissions sync.Mutex

// Allowed lists the keys of other machines whose orders this node follows.
func (s Store) Allowed() ([]string, error) {
	text, err := s.read(allowedFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return strings.Fields(string(text)), err
}

// Machines returns the machines of the allowed keys, as far as they are known.
func (s Store) Machines() map[string]Machine {
	var stored map[string]Machine
	s.Load(machinesRecord, &stored)
	allowed, _ := s.Allowed() // a list that cannot be read allows nothing
	machines := map[string]Machine{}
	for _, key := range allowed {
		if m, known := stored[key]; known {
			machines[key] = m
		}
	}
	return machines
}

// Admit reports whether this node follows another machine's orders with a key. An allowed key
// belongs to the first machine that presents it.
func (s Store) Admit(key string, from Machine) (bool, error) {
	permissions.Lock()
	defer permissions.Unlock()
	if allowed, err := s.Allowed(); !slices.Contains(allowed, key) {
		return false, err
	}
	machines := s.Machines()
	if m, known := machines[key]; known {
		return m.ID == from.ID, nil
	}
	machines[key] = from
	return true, s.Save(machinesRecord, machines)
}

// SetAllowed adds a key to those of Allowed, or removes it. Either way its machine is forgotten.
func (s Store) SetAllowed(id string, allow bool) error {
	permissions.Lock()
	defer permissions.Unlock()
	allowed, err := s.Allowed()
	if err = errors.Join(err, CheckKeyID(id)); err != nil {
		return err
	}
	allowed = slices.DeleteFunc(allowed, func(other string) bool { return other == id })
	if allow {
		machines := s.Machines()
		delete(machines, id)
		if err := s.Save(machinesRecord, machines); err != nil {
			return err
		}
		allowed = append(allowed, id)
	}
	return s.writeText(allowedFile, strings.Join(append(allowed, ""), "\n"))
}
