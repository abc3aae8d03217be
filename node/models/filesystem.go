package models

import (
	"path/filepath"

	"tandem/internal/platform"
)

// lacks is what the file system of a store cannot do. exFAT can do neither.
type lacks struct {
	links bool // with which llama.cpp finds the shards of a model
	holes bool // in headers and sparse slices, which have the length of the model's file
}

// probeFileSystem tries a link and a hole. What it cannot try, as on a full disk, counts as possible.
// The caller holds dir.mu.
func (s *Store) probeFileSystem() (l lacks) {
	f, err := platform.CreateTemp(filepath.Join(s.cfg.Dir, "partial"), "probe-")
	if err != nil {
		return l
	}
	defer s.erase(f.Name(), temporary)
	defer f.Close()
	link := f.Name() + "-link"
	defer s.erase(link, temporary)
	err = platform.Link(f.Name(), link)
	l.links = err != nil && !platform.NoSpace(err)
	l.holes = platform.LacksHoles(f)
	if l.holes {
		s.log.Warn("the disk of the models has no sparse files, so a stage of a split model may take the space of the whole model; "+otherDiskRemedy, "dir", s.cfg.Dir)
	}
	return l
}

const otherDiskRemedy = "use a file system such as ext4, APFS or NTFS instead of exFAT"

func (s *Store) lacks() lacks {
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	return s.dir.lacks
}

// forLinks is derived for the links to shards, which may lead to another disk.
func (s *Store) forLinks() *Store {
	if s.lacks().links {
		return s.standby()
	}
	return s.derived()
}

// forHeads is derived for the headers of other nodes' models.
func (s *Store) forHeads() *Store {
	if s.lacks().holes {
		return s.standby()
	}
	return s.derived()
}

// mayHoldShards refuses a model of several weight files before their transfer, if it could not be loaded.
func (s *Store) mayHoldShards(shards int) error {
	if shards < 2 || !s.forLinks().lacks().links {
		return nil
	}
	remedy := otherDiskRemedy + ", or choose a model that is one file"
	if s.cfg.Standby == "" {
		remedy = "start the node first, which keeps them in its data directory; or " + remedy
	}
	return &DirError{dir: s.cfg.Dir, reason: "is on a disk without links, which a model in shards needs", remedy: remedy}
}
