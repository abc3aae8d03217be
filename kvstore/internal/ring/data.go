package ring

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"tandem/kvstore/block"
)

// writeBlocks writes a batch to a data file, from offset at on, and tells where each
// block is. Payloads are written from where they are. After an error any part of the
// batch may be in the file, and nothing points to it. direct is the same file without
// the page cache, or nil.
func writeBlocks(data, direct io.WriterAt, at int64, batch []Record) ([]diskBlock, error) {
	blocks := make([]diskBlock, len(batch))
	var header []byte
	for i, rec := range batch {
		payloads, gap := data, 0
		if direct != nil && isLarge(rec.Payload) {
			payloads = directWriter{data, direct}
			gap = gapBefore(rec, at)
		}
		b := diskBlock{rec.Header.ID, diskMetaOf(rec.Header), at + int64(gap)}
		header = append(header[:0], make([]byte, gap)...) // a failed batch may have left a header there
		header = block.AppendHeader(header, rec.Header)
		if _, err := data.WriteAt(header, at); err != nil {
			return nil, fmt.Errorf("block %s: %w", b.id, err)
		}
		if _, err := payloads.WriteAt(rec.Payload, at+int64(len(header))); err != nil {
			return nil, fmt.Errorf("block %s: %w", b.id, err)
		}
		blocks[i], at = b, b.end()
	}
	return blocks, nil
}

// readBlock reads a block from a data file, its payload into the memory that dst gives.
// The header must be what the index says before any memory is asked for. Errors match
// block.ErrDamaged, or are errNoMemory.
func readBlock(data io.ReaderAt, b diskBlock, dst func(n int) []byte) (block.Header, error) {
	head := make([]byte, block.HeaderBytes(int(b.count)))
	if _, err := data.ReadAt(head, b.offset); err != nil {
		return block.Header{}, fmt.Errorf("%w: %s: reading its header: %w", block.ErrDamaged, b.id, err)
	}
	h, n, err := block.DecodeHeader(head)
	if err != nil {
		return block.Header{}, fmt.Errorf("%w: %s: %w", block.ErrDamaged, b.id, err)
	}
	if h.ID != b.id || diskMetaOf(h) != b.diskMeta {
		return block.Header{}, fmt.Errorf("%w: %s: its header is that of block %s, start %d, count %d", block.ErrDamaged, b.id, h.ID, h.Start, h.Count)
	}
	buf := dst(h.PayloadBytes)
	if len(buf) < h.PayloadBytes {
		return block.Header{}, errNoMemory
	}
	if _, err := data.ReadAt(buf[:h.PayloadBytes], b.offset+int64(n)); err != nil {
		return block.Header{}, fmt.Errorf("%w: %s: reading its payload: %w", block.ErrDamaged, b.id, err)
	}
	return h, nil
}

// checkPlaces tells where the last of some blocks, sorted by offset, ends in a data file
// of so many bytes. The error matches block.ErrDamaged if one of them is not within
// the file, or begins within another.
func checkPlaces(blocks []diskBlock, bytes int64) (end int64, err error) {
	for _, b := range blocks {
		if b.offset < end {
			return 0, fmt.Errorf("%w: block %s begins at %d, within one that ends at %d", block.ErrDamaged, b.id, b.offset, end)
		}
		if end = b.end(); end > bytes {
			return 0, fmt.Errorf("%w: block %s ends at %d; the data file has %d bytes", block.ErrDamaged, b.id, end, bytes)
		}
	}
	return end, nil
}

// scanBlocks lists the whole blocks of a data file of so many bytes from their headers.
// After a damaged header it searches for the next one.
func scanBlocks(data io.ReaderAt, size int64) (blocks []diskBlock, err error) {
	const page = 4096
	magic := block.AppendHeader(nil, block.Header{})[:4]
	buf := make([]byte, max(page, block.HeaderBytesMax))
	var h block.Header
	for at := int64(0); at < size && len(blocks) < scanBlocksMax; {
		n, err := data.ReadAt(buf[:page], at)
		if length, _ := block.HeaderLength(buf[:n]); length > page {
			n, err = data.ReadAt(buf[:length], at)
		}
		if n == 0 || err != nil && !errors.Is(err, io.EOF) {
			return nil, err
		}
		if _, err := h.Decode(buf[:n]); err == nil && h.PayloadBytes <= diskPayloadMax {
			b := diskBlock{h.ID, diskMetaOf(h), at}
			if at = b.end(); at <= size {
				blocks = append(blocks, b)
			}
		} else if next := bytes.Index(buf[1:n], magic); next >= 0 {
			at += int64(1 + next)
		} else {
			at += int64(max(1, n-len(magic)))
		}
	}
	return blocks, nil
}
