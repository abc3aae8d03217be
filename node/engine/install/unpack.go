package install

import (
	"archive/tar"
	"bufio"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
)

const (
	maxUnpackedBytes = 16 << 30
	maxEntries       = 100_000
)

// unpack extracts a tar or tar.gz archive into one flat directory: a release has its libraries
// side by side, and the CUDA runtime must join them. Links can only name their neighbors.
func unpack(ctx context.Context, archive io.Reader, dir *os.Root) error {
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
			return fmt.Errorf("%w; expected a complete .tar.gz or .tar archive", err)
		case h.Size < 0 || h.Size > left:
			return fmt.Errorf("the archive holds more than %d GiB", maxUnpackedBytes>>30)
		}
		left -= h.Size
		if err := extract(h, entries, dir); err != nil {
			return err
		}
	}
	return fmt.Errorf("the archive has more than %d entries", maxEntries)
}

func extract(h *tar.Header, content io.Reader, dir *os.Root) error {
	name, target := path.Base(h.Name), path.Base(h.Linkname)
	link := h.Typeflag == tar.TypeSymlink || h.Typeflag == tar.TypeLink
	if h.Typeflag != tar.TypeReg && !link || link && (target == name || target == ".." || target == "/") {
		return nil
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
