package models

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"tandem/internal/platform"
	"tandem/node/models/slice"
)

// EarlySource is the Arrival of another node. It is safe for concurrent use.
type EarlySource interface {
	Head(ctx context.Context, digest string) ([]byte, error)
	// ReadAt waits until the bytes have arrived.
	ReadAt(ctx context.Context, digest string, b []byte, from int64) error
}

// SliceEarly copies a slice of a model that another node is still downloading. The slice stays incomplete:
// SlicePart finishes it once the model is verified, and fetches again each chunk that then has another digest.
func (s *Store) SliceEarly(ctx context.Context, want PeerModel, source EarlySource, part slice.Part, progress func(Progress)) error {
	_, err := s.makeSlice(ctx, &sliceCopy{want: want, part: part, progress: progress, early: source})
	return err
}

// earlyHead writes the unverified header of a shard to a temporary file, which close removes.
func (c *sliceCopy) earlyHead(ctx context.Context, shard Part) (path string, err error) {
	head, err := c.early.Head(ctx, shard.Digest)
	if err != nil {
		return "", err
	}
	f, err := platform.CreateTemp(filepath.Join(c.store.forHeads().cfg.Dir, "partial"), "head-")
	if err != nil {
		return "", err
	}
	c.temporary = append(c.temporary, f)
	return f.Name(), fillHead(f, head, shard.Size)
}

// fillHead makes f look like a file of a size, of which only the beginning is known.
func fillHead(f *os.File, head []byte, size int64) error {
	platform.MakeSparse(f)
	_, err := f.Write(head)
	return errors.Join(err, f.Truncate(size))
}

// earlyChunks reads a shard of an EarlySource in the chunks that its chunk list will have.
type earlyChunks struct {
	source EarlySource
	shard  Part
	size   int64
}

func (e earlyChunks) chunkBytes() int64 { return e.size }

func (e earlyChunks) read(ctx context.Context, chunk int, buf []byte) ([]byte, error) {
	from := int64(chunk) * e.size
	data := buf[:max(0, min(e.size, e.shard.Size-from))]
	return data, e.source.ReadAt(ctx, e.shard.Digest, data, from)
}
