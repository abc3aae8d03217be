package install

import (
	"archive/tar"
	"archive/zip"
	"bufio"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"

	"tandem/internal/platform"
)

const (
	maxUnpackedBytes = 16 << 30
	maxEntries       = 100_000
)

var (
	errTooLarge = fmt.Errorf("the archive holds more than %d GiB", maxUnpackedBytes>>30)
	errTooMany  = fmt.Errorf("the archive has more than %d entries", maxEntries)
)

// archiveFile needs to seek only if it is a zip archive.
type archiveFile interface {
	io.ReadSeeker
	io.ReaderAt
}

// unpack extracts a zip, tar or tar.gz archive into one flat directory: a release has its libraries
// side by side, and the CUDA runtime must join them. Links can only name their neighbors.
func unpack(ctx context.Context, archive archiveFile, dir *os.Root) error {
	magic := make([]byte, 4)
	if _, err := archive.ReadAt(magic, 0); err == nil && string(magic) == "PK\x03\x04" {
		return unpackZip(ctx, archive, dir)
	}
	return unpackTar(ctx, archive, dir)
}

// unpackZip relies on package zip to refuse an entry that is longer than it says.
func unpackZip(ctx context.Context, archive archiveFile, dir *os.Root) error {
	size, err := archive.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	entries, err := zip.NewReader(archive, size)
	if err != nil {
		return fmt.Errorf("%w; expected a complete .zip archive", err)
	}
	if len(entries.File) > maxEntries {
		return errTooMany
	}
	left := uint64(maxUnpackedBytes)
	for _, f := range entries.File {
		name := strings.ReplaceAll(f.Name, `\`, "/") // Windows PowerShell writes backslashes
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case f.UncompressedSize64 > left:
			return errTooLarge
		case !f.Mode().IsRegular() || strings.HasSuffix(name, "/"):
			continue
		}
		left -= f.UncompressedSize64
		content, err := f.Open()
		if err == nil {
			err = errors.Join(extract(&tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: int64(f.Mode().Perm())}, content, dir), content.Close())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func unpackTar(ctx context.Context, archive io.Reader, dir *os.Root) error {
	buffered := bufio.NewReaderSize(archive, 1<<20)
	archive = buffered
	if magic, _ := buffered.Peek(2); string(magic) == "\x1f\x8b" {
		var err error
		if archive, err = gzip.NewReader(buffered); err != nil {
			return err
		}
	}
	entries, left := tar.NewReader(archive), int64(maxUnpackedBytes)
	for range maxEntries {
		h, err := entries.Next()
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err == io.EOF:
			_, err = io.Copy(io.Discard, io.LimitReader(archive, 1<<20)) // reaches gzip's checksum
			return err
		case err != nil:
			return fmt.Errorf("%w; expected a complete .tar.gz, .tar or .zip archive", err)
		case h.Size < 0 || h.Size > left:
			return errTooLarge
		}
		left -= h.Size
		if err := extract(h, entries, dir); err != nil {
			return err
		}
	}
	return errTooMany
}

func extract(h *tar.Header, content io.Reader, dir *os.Root) error {
	name, target := path.Base(h.Name), path.Base(h.Linkname)
	link := h.Typeflag == tar.TypeSymlink || h.Typeflag == tar.TypeLink
	if h.Typeflag != tar.TypeReg && !link || link && (!platform.Symlinks || target == name || target == ".." || target == "/") {
		return nil
	}
	if !filepath.IsLocal(name) || name != filepath.Base(name) { // on Windows also a device or a stream
		return fmt.Errorf("the entry %.100q cannot be a file on this system", h.Name)
	}
	if err := dir.Remove(name); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if link {
		return dir.Symlink(target, name)
	}
	f, err := dir.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Chmod(0o644|h.FileInfo().Mode()&0o111), f.Sync(), f.Close())
}
