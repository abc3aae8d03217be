package kvstore

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"tandem/atomicfile"
	"tandem/internal/platform"
	"tandem/kvstore/block"
)

// ErrPins says that no more can be pinned.
var ErrPins = errors.New("the pin limit would be exceeded")

// Pin keeps a block, and all blocks before it, from eviction until Unpin, also after
// a restart; from RAM they may go when they are on disk. A block that the disk tier loses
// regardless is pinned again when it comes back. Errors: ErrNotFound: no tier holds it;
// ErrPins.
func (s *Store) Pin(id block.ID) error {
	if err := s.pin(id, false); err != nil {
		return fmt.Errorf("pin block %v: %w", id, err)
	}
	s.keepPinned(id)
	return s.writePins()
}

// Follow does what was decided elsewhere: it ends some pins, and pins other blocks, which
// need not be here yet: those are kept from when they come. The error tells how many of
// them are not, because too much would be pinned.
func (s *Store) Follow(pin, unpin []block.ID) error {
	for _, id := range unpin {
		s.unpin(id)
	}
	refused, why := 0, error(nil)
	for _, id := range pin {
		if err := s.pin(id, true); err != nil {
			refused, why = refused+1, err
			continue
		}
		s.keepPinned(id)
	}
	if refused > 0 {
		why = fmt.Errorf("%d of %d blocks are not pinned: %w", refused, len(pin), why)
	}
	return errors.Join(why, s.writePins())
}

// pin pins a block; later allows that it is not held yet.
func (s *Store) pin(id block.ID, later bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return ErrClosed
	}
	if _, known := s.mu.pins[id]; !known && len(s.mu.pins) >= pinsMax {
		return fmt.Errorf("%w: %d blocks are pinned, which is the maximum", ErrPins, pinsMax)
	}
	if err := s.pinLocked(id); err != nil && !(later && errors.Is(err, ErrNotFound)) {
		return err
	}
	s.mu.pins[id] = struct{}{}
	return nil
}

// pinLocked pins a block in the tree, if it is held and pins do not keep too much then.
func (s *Store) pinLocked(id block.ID) error {
	if info, _ := s.mu.tree.Get(id); info.Pinned {
		return nil
	}
	if !s.mu.tree.Pin(id) {
		return ErrNotFound
	}
	if bytes, most := s.mu.tree.PinnedBytes(), s.pinnedMax(); bytes > most {
		s.mu.tree.Unpin(id)
		return fmt.Errorf("%w: %d MiB; allowed: %d MiB, half of the tier that holds them", ErrPins, bytes>>20, most>>20)
	}
	return nil
}

// pinnedMax is the most bytes that pins may keep: half of the tier where they stay, as
// the rest is for what is used now.
func (s *Store) pinnedMax() int64 {
	if s.opts.DiskBytes > 0 {
		return s.opts.DiskBytes / 2
	}
	return s.opts.RAMBytes / 2
}

// isPinned tells the disk tier whether a pin keeps a block. It waits until the tree knows
// what is on disk: before that nothing would be pinned.
func (s *Store) isPinned(id block.ID) bool {
	select {
	case <-s.walked:
	case <-s.ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	info, _ := s.mu.tree.Get(id)
	return info.Kept
}

// keepPinned has a pinned block and those before it written to disk if they are only in
// RAM, where they could not make room.
func (s *Store) keepPinned(id block.ID) {
	if s.disk == nil {
		return
	}
	s.mu.Lock()
	path := s.mu.tree.Path(id, pathMax, nil)
	s.mu.Unlock()
	slices.Reverse(path) // the beginning is worth the most
	for step := range slices.Chunk(path, lookupStep) {
		s.mu.Lock()
		for _, id := range step {
			if h := s.mu.ram[id]; h != nil {
				s.enqueueLocked(h)
			}
		}
		s.mu.Unlock()
	}
}

// Unpin ends a pin. ErrNotFound: it was not pinned.
func (s *Store) Unpin(id block.ID) error {
	if !s.unpin(id) {
		return fmt.Errorf("unpin block %v, which is not pinned: %w", id, ErrNotFound)
	}
	return s.writePins()
}

func (s *Store) unpin(id block.ID) (known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, known = s.mu.pins[id]
	delete(s.mu.pins, id)
	s.mu.tree.Unpin(id)
	return known
}

// pinned are the pinned blocks, in no order.
func (s *Store) pinned() []block.ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	ids := make([]block.ID, 0, len(s.mu.pins))
	for id := range s.mu.pins {
		ids = append(ids, id)
	}
	return ids
}

func (s *Store) pinsPath() string { return filepath.Join(s.opts.Dir, "pins") }

// writePins writes the file of pins, one id a line. It is replaced as a whole, so
// that a crash, or a power cut, leaves the old one or the new one.
func (s *Store) writePins() error {
	if s.opts.Dir == "" {
		return nil
	}
	s.pinsFile.Lock()
	defer s.pinsFile.Unlock()
	var lines []string
	for _, id := range s.pinned() {
		lines = append(lines, id.String()+"\n")
	}
	slices.Sort(lines)
	if err := atomicfile.Write(s.pinsPath(), []byte(strings.Join(lines, "")), 0o600); err != nil {
		return fmt.Errorf("save the pins: %w", err)
	}
	return nil
}

// readPins reads the file of pins. What is no id is passed over: a damaged file must
// not keep the node from starting.
func (s *Store) readPins() error {
	f, err := platform.Open(s.pinsPath())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	bad := 0
	lines := bufio.NewScanner(io.LimitReader(f, pinsMax*(2*int64(len(block.ID{}))+1)))
	for lines.Scan() {
		if id, err := block.ParseID(lines.Text()); err == nil {
			s.mu.pins[id] = struct{}{}
		} else {
			bad++
		}
	}
	if bad > 0 || lines.Err() != nil {
		s.opts.Log.Warn("the file of pinned KV blocks is damaged", "file", s.pinsPath(), "lines", bad, "error", lines.Err())
	}
	return nil
}
