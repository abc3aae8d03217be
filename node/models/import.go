package models

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"tandem/internal/platform"
)

// Import takes a model of this machine, as ListImport finds it, into the store under its base
// name. Safetensors are converted. A GGUF file is linked where the file system allows it, else
// copied; writing to a linked file ends the model, see ErrOverwritten. Import is for paths that the operator gives,
// see IsPath.
func (s *Store) Import(ctx context.Context, path string, progress func(Progress)) (Model, error) {
	if progress == nil {
		progress = func(Progress) {}
	}
	list, err := ListImport(path, progress)
	if err != nil {
		return Model{}, err
	}
	made, err := s.beginImport(list.Name, list.Origin)
	if err != nil {
		return Model{}, err
	}
	if err := s.mayHoldShards(len(siblings(path))); err != nil {
		return Model{}, err
	}
	if isSafetensors(list.Files) { // converted from where they are, so the store needs no space for them
		parts, err := s.convertFiles(ctx, list.Files, progress)
		if err != nil {
			return Model{}, err
		}
		made.setFiles(parts)
		return s.finishImport(made)
	}
	recipe, err := list.Recipe(func(path string) (string, error) {
		hex, err := s.takeIn(ctx, path, progress)
		return "sha256:" + hex, err
	})
	if err != nil {
		return Model{}, err
	}
	return s.Build(ctx, list.Name, recipe)
}

// MayImport refuses an import, given by the Name and Origin of its ImportList, that would
// replace a model from another origin.
func (s *Store) MayImport(name, origin string) error {
	_, err := s.beginImport(name, origin)
	return err
}

// beginImport returns the manifest of an import, without its files. The commands of
// release 0.4.0 send no origin.
func (s *Store) beginImport(name, origin string) (*manifest, error) {
	n, err := ParseName(name)
	if err != nil {
		return nil, err
	}
	if origin != "" && !fileOriginPattern.MatchString(origin) {
		return nil, &RefError{Field: "origin", Value: origin, Allowed: `expected "file NAME, path HASH" with 8 hexadecimal digits, as tandem pull sends it`}
	}
	made := &manifest{Name: n.String(), parsed: n, Origin: cmp.Or(origin, fromUpload)}
	if name == n.model {
		made.Shown = name
	}
	return made, s.mayPublish(made)
}

// finishImport checks the name again, now that the digests are known, and publishes the model.
func (s *Store) finishImport(made *manifest) (Model, error) {
	if err := s.mayPublish(made); err != nil {
		return Model{}, err
	}
	if err := s.publish(made); err != nil {
		return Model{}, err
	}
	return s.Resolve(made.Name)
}

// takeIn makes a file a blob and returns its digest.
func (s *Store) takeIn(ctx context.Context, path string, progress func(Progress)) (string, error) {
	f, err := platform.Open(path)
	if err != nil {
		return "", scrub(err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", scrub(err)
	}
	size := info.Size()
	temp, err := platform.CreateTemp(filepath.Join(s.cfg.Dir, "partial"), "import-")
	if err != nil {
		return "", scrub(err)
	}
	defer s.discard(temp)
	from := &progressReader{&contextReader{ctx, f}, meter{step: Progress{Status: "importing", Total: size}, progress: progress}}
	// A link is as old as the file: it would be removed as a leftover meanwhile. Windows may keep
	// its name until f is closed, and refuses to rename it while another program has the file open.
	if trial := temp.Name() + "-trial"; linkFile(f.Name(), trial) == nil && s.remove(trial, temporary) == nil {
		sum := s.newFileHash()
		if _, err := io.CopyBuffer(sum, from, make([]byte, copyBuffer)); err != nil {
			return "", scrub(err)
		}
		if now, err := f.Stat(); err != nil || now.Size() != size || !now.ModTime().Equal(info.ModTime()) {
			return "", errors.New("the file has changed while it was read; import it again")
		}
		s.keepChunks(sum)
		return sum.digest(), s.keepLink(f, temp.Name()+"-link", sum.digest())
	}
	if err := s.makeRoom(size, progress); err != nil {
		return "", err
	}
	w := &spaceWriter{store: s, f: temp, sum: s.newFileHash()}
	if _, err := io.CopyBuffer(w, from, make([]byte, copyBuffer)); err != nil {
		return "", w.explain(err)
	}
	s.keepChunks(w.sum)
	return w.sum.digest(), s.keep(temp, w.sum.digest())
}

// keepLink makes the file that f has open the blob hex, by way of a link.
func (s *Store) keepLink(f *os.File, link, hex string) error {
	if err := linkFile(f.Name(), link); err != nil {
		return scrub(err)
	}
	defer s.remove(link, temporary)
	linked, err := os.Lstat(link)
	if err != nil {
		return scrub(err)
	}
	if read, err := f.Stat(); err != nil || !os.SameFile(read, linked) {
		return errors.New("the file was replaced while it was read; import it again")
	}
	if sameFile(link, s.blobPath(hex)) {
		s.noteBlob(hex)
		return nil
	}
	return s.replaceBlob(link, hex)
}

// linkFile makes a hard link to the file behind path, not to a symbolic link.
func linkFile(path, link string) error {
	real, err := platform.RealPath(path)
	if err != nil {
		return err
	}
	return os.Link(real, link)
}

// meter reports how far a step is, a few times a second and at its end.
type meter struct {
	step     Progress
	progress func(Progress)
	shown    time.Time
}

func (m *meter) add(n int, ended bool) {
	m.step.Completed += int64(n)
	if ended || time.Since(m.shown) >= progressInterval {
		m.progress(m.step)
		m.shown = time.Now()
	}
}

// progressReader reports what passes through it.
type progressReader struct {
	r io.Reader
	meter
}

func (p *progressReader) Read(b []byte) (int, error) {
	n, err := p.r.Read(b)
	p.add(n, err != nil)
	return n, err
}
