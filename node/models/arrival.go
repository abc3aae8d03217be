package models

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"tandem/internal/platform"
	"tandem/node/models/gguf"
)

// ErrNotArrived is the error for bytes that a download has yet to bring.
var ErrNotArrived = errors.New("the download has not come so far")

// Arrival is a model that Pull is downloading. Nothing of it is verified. It is safe for concurrent
// use after ReadHeaders, and also outlasts the download.
type Arrival struct {
	Model          PeerModel // as its server has announced it
	ProjectorBytes int64

	store *Store
	plan  *plan
	heads map[string][]byte // the beginning of each shard, by digest
}

// announce lists a download as an Arrival until end is called, if its files can be named beforehand.
func (s *Store) announce(p *plan) (end func()) {
	unnamed := func(f source) bool { return f.digest == "" || f.size == 0 || f.adapter && !f.projector && !f.mtp }
	if p.parts != nil || slices.ContainsFunc(p.files, unnamed) {
		return func() {}
	}
	s.pulls.mu.Lock()
	defer s.pulls.mu.Unlock()
	s.pulls.arriving[p] = true
	return func() {
		s.pulls.mu.Lock()
		defer s.pulls.mu.Unlock()
		delete(s.pulls.arriving, p)
	}
}

// Arriving returns the model whose file with a digest is being downloaded, or nil.
func (s *Store) Arriving(digest string) *Arrival {
	s.pulls.mu.Lock()
	defer s.pulls.mu.Unlock()
	for p := range s.pulls.arriving {
		if slices.ContainsFunc(p.files, func(f source) bool { return f.digest == digest }) {
			return s.newArrival(p)
		}
	}
	return nil
}

func (s *Store) newArrival(p *plan) *Arrival {
	parts := p.announced()
	a := &Arrival{store: s, plan: p, Model: PeerModel{Name: p.made.Name, Digest: identity(parts), Kind: KindChat, Definition: &Definition{}}}
	for _, part := range parts {
		if part.projector {
			a.ProjectorBytes = part.Size
		}
	}
	for _, part := range withoutCompanions(parts) {
		a.Model.Size += part.Size
		a.Model.Definition.Parts = append(a.Model.Definition.Parts, Part{Digest: part.Digest, Size: part.Size})
	}
	if len(a.Model.Definition.Parts) == 1 {
		a.Model.Definition = nil
	}
	return a
}

// ReadHeaders asks the server for the header of each shard, since later ones arrive much later.
func (a *Arrival) ReadHeaders(ctx context.Context) (*gguf.File, error) {
	heads := make([]bytes.Buffer, len(a.Model.files()))
	header, err := gguf.ReadShards(len(heads), func(i int) (io.ReadCloser, int64, error) {
		body, size, err := a.store.openSource(ctx, a.plan.files[i])
		return struct {
			io.Reader
			io.Closer
		}{io.TeeReader(io.LimitReader(body, MaxHeadBytes), &heads[i]), body}, size, err
	})
	a.heads = map[string][]byte{}
	for i := range heads {
		a.heads[a.plan.files[i].digest] = heads[i].Bytes()
	}
	return header, scrub(err)
}

// Head returns the beginning of a shard, with at least its header; nil if the model has no such shard.
func (a *Arrival) Head(digest string) []byte { return a.heads[digest] }

// Missing is the disk space that the download has yet to take.
func (a *Arrival) Missing() (bytes int64) {
	for _, f := range a.plan.files {
		bytes += f.size
		for _, path := range a.paths(f.digest) {
			if info, ok := isFile(path); ok {
				bytes -= min(f.size, platform.DiskBytes(info))
				break
			}
		}
	}
	return bytes
}

// paths are where a file is during its download, and after it.
func (a *Arrival) paths(digest string) []string {
	return []string{filepath.Join(a.store.cfg.Dir, "partial", digest), a.store.blobPath(digest)}
}

// ReadAt fills b from a shard. The error may be ErrNotArrived.
func (a *Arrival) ReadAt(digest string, b []byte, from int64) error {
	if a.heads[digest] == nil {
		return fmt.Errorf("%w: %s has no shard with the digest %.64s", ErrNotFound, a.Model.Name, digest)
	}
	paths := a.paths(digest)
	if elsewhere, ok := a.store.listed(digest); ok { // another program has it
		paths = []string{elsewhere.Path}
	}
	for _, path := range paths {
		f, err := platform.Open(path)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return scrub(err)
		}
		if _, err = f.ReadAt(make([]byte, 1), from+int64(len(b))-1); err == nil { // callers poll
			_, err = f.ReadAt(b, from)
		}
		f.Close()
		if !errors.Is(err, io.EOF) {
			return scrub(err)
		}
	}
	return ErrNotArrived
}
