package models

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"tandem/internal/platform"
	"tandem/node/models/slice"
)

// sliceRetry is the pause after a peer's first failure; it doubles. A request is waiting, so
// all attempts together take under 2 s.
const sliceRetry = 100 * time.Millisecond

// chunkSource is a file that tensors are copied from. It is safe for concurrent use.
type chunkSource interface {
	chunkBytes() int64
	// read returns a chunk as a prefix of buf.
	read(ctx context.Context, chunk int, buf []byte) ([]byte, error)
}

type tensorLocation struct {
	source chunkSource
	offset int64
}

// tensorFinder chooses where each tensor of a slice comes from.
type tensorFinder struct {
	copy   *sliceCopy
	sliced map[slice.Range]tensorLocation // in other slices, so that moving a cut fetches only the difference
	parts  []chunkSource                  // opened on demand
}

func (c *sliceCopy) newFinder() *tensorFinder {
	finder := &tensorFinder{copy: c, sliced: map[slice.Range]tensorLocation{}, parts: make([]chunkSource, len(c.parts))}
	for _, dir := range c.otherSlices() {
		index, err := slice.ReadIndex(dir)
		if err != nil {
			continue
		}
		for _, file := range index.Files {
			f, err := platform.Open(filepath.Join(dir, file.Name))
			if err != nil {
				continue
			}
			c.inputs = append(c.inputs, f)
			for _, e := range file.Extents {
				if e.Count == 0 {
					finder.sliced[e.Range] = tensorLocation{localChunks{f}, e.At}
				}
			}
		}
	}
	return finder
}

func (f *tensorFinder) find(ctx context.Context, e slice.Extent) (at tensorLocation, err error) {
	r := e.Range
	if at, ok := f.sliced[r]; ok && e.Count == 0 {
		return at, nil
	}
	if f.parts[r.Part] == nil {
		f.parts[r.Part], err = f.copy.openPart(ctx, f.copy.parts[r.Part])
	}
	return tensorLocation{f.parts[r.Part], r.Offset}, err
}

func (c *sliceCopy) openPart(ctx context.Context, part Part) (chunkSource, error) {
	if local, err := c.store.confirmedFile(ctx, part.Digest); err == nil {
		f, err := openModel(local)
		c.inputs = append(c.inputs, f)
		return modelChunks{localChunks{f}, local}, err
	}
	if c.early != nil {
		return earlyChunks{c.early, part, c.store.peers.chunkBytes}, nil
	}
	r, err := c.store.openRemote(ctx, c.want.file(part), c.sources)
	return &peerChunks{remote: r}, err
}

type localChunks struct{ file *os.File }

func (localChunks) chunkBytes() int64 { return ChunkBytes }

func (l localChunks) read(_ context.Context, chunk int, buf []byte) ([]byte, error) {
	n, err := l.file.ReadAt(buf[:ChunkBytes], int64(chunk)*ChunkBytes)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return buf[:n], err
}

// modelChunks reads a model's own file, which may be overwritten meanwhile.
type modelChunks struct {
	localChunks
	model modelFile
}

func (m modelChunks) read(ctx context.Context, chunk int, buf []byte) ([]byte, error) {
	data, err := m.localChunks.read(ctx, chunk, buf)
	if info, statErr := m.file.Stat(); statErr != nil || !m.model.matches(info) {
		return nil, &BrokenError{Name: m.model.Name, Err: ErrChanged}
	}
	return data, err
}

// peerChunks reads verified chunks from the peers that agree on a file's chunk list.
type peerChunks struct {
	mu     sync.Mutex // guards the state of remote.sources
	remote *remote
}

func (p *peerChunks) chunkBytes() int64 { return p.remote.made.ChunkBytes }

func (p *peerChunks) read(ctx context.Context, chunk int, buf []byte) ([]byte, error) {
	for ctx.Err() == nil {
		peer, pause, err := p.pick()
		if err != nil {
			return nil, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
		start := time.Now()
		data, err := fetchChunk(ctx, peer.src, &p.remote.made, chunk, buf, p.remote.stall)
		if p.record(peer, start, err); err == nil {
			return data, nil
		}
	}
	return nil, context.Cause(ctx)
}

// pick returns the least busy of the peers that may be asked soonest.
func (p *peerChunks) pick() (best *peerState, pause time.Duration, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, peer := range p.remote.sources {
		wait := max(time.Until(peer.until), 0)
		if !peer.out && (best == nil || wait < pause || wait == pause && peer.busy < best.busy) {
			best, pause = peer, wait
		}
	}
	if best == nil {
		return nil, 0, p.remote.failure()
	}
	best.busy++
	return best, pause, nil
}

func (p *peerChunks) record(peer *peerState, start time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	peer.busy--
	if err == nil {
		peer.praise(time.Since(start))
	} else if !start.Before(peer.until) { // concurrent fetches that fail together count once
		peer.strike(err, time.Now(), func(attempt int) time.Duration { return sliceRetry << (attempt - 1) })
	}
}
