package models

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/node/models/slice"
)

// onExFAT gives a store the findings of such a disk.
func onExFAT(t *testing.T, s *Store, standby bool) *Store {
	if s.lacks() != (lacks{}) {
		t.Fatalf("the test's own disk is said to lack %+v", s.lacks())
	}
	s.dir.lacks = lacks{links: true, holes: true}
	if standby {
		s.cfg.Standby = t.TempDir()
	}
	return s
}

func TestShardsOnADiskWithoutLinks(t *testing.T) {
	files := splitFiles("m")
	first := sum(files["m-00001-of-00003.gguf"])
	srv := newServer(t)
	srv.repository("org/repo", revision, false, files)
	s := onExFAT(t, srv.store(t), false)
	if _, err := s.Pull(t.Context(), "hf.co/org/repo", nil); !errors.As(err, new(*DirError)) || s.stored(first) > 0 {
		t.Errorf("without another disk, %d bytes were downloaded: %v", s.stored(first), err)
	}
	s = onExFAT(t, srv.store(t), true)
	if m, err := s.Pull(t.Context(), "hf.co/org/repo", nil); err != nil || !strings.HasPrefix(m.Path, s.cfg.Standby) {
		t.Errorf("the links are in %q: %v", m.Path, err)
	}
}

func TestHeadersAndSlicesOnADiskWithoutHoles(t *testing.T) {
	s, want := onExFAT(t, peerStore(t), true), offer("m", deepModel())
	peer := honest(t, "a", deepModel())
	if path, err := s.CopyHead(t.Context(), want, []PeerSource{peer}); err != nil || !strings.HasPrefix(path, s.cfg.Standby) {
		t.Errorf("the header is in %q: %v", path, err)
	}
	s.free = func(string) (int64, error) { return reserveBytes + want.Size - 1, nil }
	before := peer.asked()
	_, err := s.SlicePart(t.Context(), want, []PeerSource{peer}, slice.Part{From: 2, To: 3, Sparse: true}, nil)
	if !errors.As(err, new(*SpaceError)) || peer.asked() != before {
		t.Errorf("a slice that takes the model's size: %v, after %d chunks", err, peer.asked()-before)
	}
	if left, _ := os.ReadDir(filepath.Join(s.cfg.Dir, "partial")); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}
