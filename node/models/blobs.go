package models

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"

	"tandem/atomicfile"
	"tandem/internal/platform"
)

// Limits of what is stored.
const (
	maxBlob       = 4 << 40   // bytes of one file; the largest published models have 1.4 TB
	reserveBytes  = 256 << 20 // kept free on the disk, for everybody else
	spaceInterval = 64 << 20  // bytes between two looks at the free space
	copyBuffer    = 256 << 10
)

func (s *Store) blobPath(hex string) string {
	return filepath.Join(s.cfg.Dir, "blobs", "sha256-"+hex)
}

// HasBlob says whether the store has the blob "sha256:HEX". One that is known to be damaged counts as
// missing, so that an upload repairs it.
func (s *Store) HasBlob(digest string) bool {
	hex, err := ParseDigest(digest)
	if err != nil {
		return false
	}
	info, err := os.Stat(s.blobPath(hex))
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	return !s.blobChanged(hex, info)
}

// intact says whether the model file of a digest (hex) is here and not known to be
// damaged. size is that of the whole, 0 if it is not known. One that is not intact may
// be written anew.
func (s *Store) intact(hex string, size int64) bool {
	path := s.blobPath(hex)
	info, ok := isFile(path)
	if !ok || size > 0 && info.Size() != size {
		return false
	}
	_, err := openAlone(path)
	return err == nil && !s.blobChanged(hex, info)
}

// PutBlob stores r as the blob digest. It is verified while it is written;
// nothing is left of one that fails. The error is a *RefError, *DigestError or
// *SpaceError, or that of r. It takes space from the trash only if r tells its length with a method
// Size() int64, and all of it fits then.
func (s *Store) PutBlob(ctx context.Context, digest string, r io.Reader) error {
	want, err := ParseDigest(digest)
	if err != nil {
		return err
	}
	if s.HasBlob(digest) {
		return nil
	}
	if err := s.mayStore(); err != nil {
		return err
	}
	var size int64
	if sized, ok := r.(interface{ Size() int64 }); ok {
		size = sized.Size()
	}
	if full, ok := errors.AsType[*SpaceError](s.room(size)); ok && size > 0 && !s.HasRoom(full) {
		return full
	}
	f, err := platform.CreateTemp(filepath.Join(s.cfg.Dir, "partial"), "upload-")
	if err != nil {
		return scrub(err)
	}
	defer s.discard(f)
	sum := s.newFileHash()
	w := &spaceWriter{store: s, f: f, sum: sum, size: size}
	if _, err := io.CopyBuffer(w, &contextReader{ctx, r}, make([]byte, copyBuffer)); err != nil {
		return w.explain(err)
	}
	if got := sum.digest(); got != want {
		return &DigestError{Want: want, Got: got}
	}
	s.keepChunks(sum)
	return s.keep(f, want)
}

// keep makes a complete file of partial/ the blob hex.
func (s *Store) keep(f *os.File, hex string) error {
	if err := cmp.Or(f.Chmod(0o644), f.Sync(), s.renew(f)); err != nil {
		return scrub(err)
	}
	return s.replaceBlob(f.Name(), hex)
}

// writeFile atomically replaces a small file of the store, staging it in partial/.
func (s *Store) writeFile(path string, data []byte) error {
	if err := s.mayWrite(); err != nil {
		return err
	}
	return scrub(atomicfile.WriteVia(filepath.Join(s.cfg.Dir, "partial"), path, data, 0o600))
}

func hexSum(h hash.Hash) string { return hex.EncodeToString(h.Sum(nil)) }

// room fails if n more bytes would go into the reserve.
func (s *Store) room(n int64) error {
	free, err := s.free(s.cfg.Dir)
	if err != nil {
		return fmt.Errorf("free disk space: %w", scrub(err))
	}
	if n > free-reserveBytes {
		return &SpaceError{Need: n + reserveBytes, Free: free}
	}
	return nil
}

// HasRoom tells whether what failed for want of room could go on now.
func (s *Store) HasRoom(e *SpaceError) bool {
	need := e.Need
	if need == 0 { // it is not known how much; some must have been made
		need = e.Free + reserveBytes
	}
	free, err := s.free(s.cfg.Dir)
	if e.spared == 0 {
		free += s.trashBytes()
	}
	return err == nil && free >= need
}

// spaceWriter writes and hashes; it stops before the disk is full.
type spaceWriter struct {
	store   *Store
	f       *os.File
	sum     *fileHash
	size    int64 // of the whole file, if it may take space from the trash as it grows
	most    int64 // bytes that are allowed; 0: maxBlob
	n       int64 // bytes in the file
	checked int64 // n at the last look at the free space
}

func (w *spaceWriter) Write(p []byte) (int, error) {
	if most := cmp.Or(w.most, maxBlob); w.n+int64(len(p)) > most {
		return 0, fmt.Errorf("the file has more than %s", bytesText(most))
	}
	if w.checked == 0 || w.n-w.checked >= spaceInterval {
		if err := w.ensureRoom(int64(len(p))); err != nil {
			return 0, err
		}
		w.checked = max(w.n, 1)
	}
	n, err := w.f.Write(p)
	w.sum.Write(p[:n])
	w.n += int64(n)
	return n, err
}

// ensureRoom deletes nothing from the trash unless the rest of the file is known to fit then.
func (w *spaceWriter) ensureRoom(n int64) error {
	err := w.store.room(n)
	full, isFull := errors.AsType[*SpaceError](err)
	if !isFull {
		return err
	}
	if rest := w.size - w.n; rest >= n {
		return w.store.makeRoom(rest, nil)
	}
	full.spared = w.store.trashBytes()
	return full
}

// explain turns the errors of a full disk into one with the free space.
func (w *spaceWriter) explain(err error) error { return w.store.explain(err) }

func (s *Store) explain(err error) error {
	err = scrub(err)
	var full *SpaceError
	if errors.As(err, &full) && full.Need == 0 {
		free, _ := s.free(s.cfg.Dir)
		return &SpaceError{Free: free}
	}
	return err
}

// contextReader ends with its context.
type contextReader struct {
	ctx context.Context
	r   io.Reader
}

func (c *contextReader) Read(p []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, context.Cause(c.ctx)
	}
	return c.r.Read(p)
}

// renew dates a file by the store's clock. That also keeps a partial file that is used again from
// being removed as an old one.
func (s *Store) renew(f *os.File) error {
	now := s.now()
	return os.Chtimes(f.Name(), now, now)
}
