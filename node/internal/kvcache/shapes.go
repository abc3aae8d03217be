package kvcache

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync"

	"tandem/internal/platform"
	"tandem/kvstore/block"
	"tandem/node/internal/datadir"
)

// The file of the models whose blocks were kept, and its limits: some 70 bytes for each
// layer of each model.
const (
	shapesFile    = "shapes.json"
	shapesFileMax = 16 << 20
	shapesMax     = 128 // models; those that were loaded first are dropped
)

// kvShapes knows what blocks look like, of the models that were loaded on this node, also
// before its start: so blocks on disk can be read, and given to other nodes, before
// anybody here asks for their model again.
type kvShapes struct {
	file   string
	log    *slog.Logger
	saving sync.Mutex // held while the file is written

	mu struct {
		sync.Mutex
		// traits are kept, the first model first, and not fingerprints with shapes: a
		// damaged one stands for blocks that nobody has, a wrong shape would condemn
		// sound blocks.
		traits []block.Traits
		shapes map[block.Fingerprint]block.Shape
	}
}

// openShapes reads the file. One that cannot be read is as good as none: shapes are
// learned anew when models are loaded.
func openShapes(file string, log *slog.Logger) *kvShapes {
	s := &kvShapes{file: file, log: log}
	s.mu.shapes = map[block.Fingerprint]block.Shape{}
	f, err := platform.Open(file)
	if errors.Is(err, os.ErrNotExist) {
		return s
	}
	if err == nil {
		defer f.Close()
		var data []byte
		if data, err = io.ReadAll(io.LimitReader(f, shapesFileMax+1)); err == nil {
			s.mu.traits, err = decodeShapes(data)
		}
	}
	if err != nil {
		log.Warn("cannot read the saved KV layouts; cached blocks become usable when their model is loaded", "file", file, "error", err)
	}
	for _, t := range s.mu.traits {
		s.learnLocked(t)
	}
	return s
}

func (s *kvShapes) learnLocked(t block.Traits) {
	f := t.Fingerprint()
	s.mu.shapes[f] = t.Shape
	if t.StateBytes > 0 {
		s.mu.shapes[block.StateFingerprint(f)] = modelOf(t).partShape()
	}
}

// decodeShapes reads what add wrote.
func decodeShapes(data []byte) ([]block.Traits, error) {
	if len(data) > shapesFileMax {
		return nil, fmt.Errorf("the file has more than %d bytes", shapesFileMax)
	}
	var out []block.Traits
	if err := json.Unmarshal(data, &out); err != nil {
		return nil, err
	}
	if len(out) > shapesMax {
		return nil, fmt.Errorf("%d models; allowed are up to %d", len(out), shapesMax)
	}
	for _, t := range out {
		if err := t.Validate(); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// of is what blocks of a fingerprint look like.
func (s *kvShapes) of(f block.Fingerprint) (block.Shape, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	shape, ok := s.mu.shapes[f]
	return shape, ok
}

// add takes note of a model that was loaded.
func (s *kvShapes) add(t block.Traits) {
	f := t.Fingerprint()
	s.saving.Lock()
	defer s.saving.Unlock()
	if _, known := s.of(f); known {
		return
	}
	s.mu.Lock()
	s.learnLocked(t)
	s.mu.traits = append(s.mu.traits, t)
	s.mu.traits = s.mu.traits[max(len(s.mu.traits)-shapesMax, 0):]
	data, err := json.Marshal(s.mu.traits)
	s.mu.Unlock()
	if err == nil {
		err = datadir.WriteFile(s.file, data)
	}
	if err != nil {
		s.log.Warn("cannot save a model's KV layout; after a restart its cached blocks become usable when it is loaded", "error", err)
	}
}

// LastTraits are the traits with which blocks of a model file were kept last. After a change
// of settings they find nothing that can be used, until the model is loaded.
func (k *Cache) LastTraits(digest string) (t block.Traits, ok bool) {
	raw, err := hex.DecodeString(digest)
	if err != nil || len(raw) != len(t.Model) {
		return t, false
	}
	if k == nil {
		return t, false
	}
	k.shapes.mu.Lock()
	defer k.shapes.mu.Unlock()
	for _, t := range slices.Backward(k.shapes.mu.traits) {
		if t.Model == [32]byte(raw) {
			return t, true
		}
	}
	return t, false
}
