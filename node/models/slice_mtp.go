package models

import (
	"context"
	"path/filepath"
	"strings"

	"tandem/node/models/slice"
)

// SliceMTP returns the path of a model's separate prediction head, which it copies like a slice unless
// the store has the file. The arguments and the error are as for Slice.
func (s *Store) SliceMTP(ctx context.Context, want PeerModel, head Part, sources []PeerSource, progress func(Progress)) (string, error) {
	if local, err := s.confirmedFile(ctx, head.Digest); err == nil {
		return local.Path, nil
	}
	if err := want.file(head).copyable(); err != nil {
		return "", err
	}
	stage, err := s.makeSlice(ctx, &sliceCopy{want: want, sources: sources, part: slice.MTPPart(head.Digest), progress: progress, mtp: head})
	return stage.MTP, err
}

// planMTP is plan for such a slice.
func (c *sliceCopy) planMTP(ctx context.Context) error {
	c.parts = []Part{c.mtp}
	file := c.want.file(c.mtp)
	file.Definition = &Definition{Parts: []Part{{}, c.mtp}} // as one of several files, it need not be a whole model
	path, err := c.store.copyFileHead(ctx, file, c.sources)
	if err != nil {
		return err
	}
	c.index, err = c.part.Plan([]string{path}, nil)
	return err
}

func isMTPSlice(dir string) bool { return strings.Contains(filepath.Base(dir), "-mtp-") }
