package ring

import (
	"io"
	"os"
	"unsafe"

	"tandem/kvstore/block"
)

// The page cache would hold a second copy of what the RAM tier has, and filling it costs as much CPU
// time as the rest of an export. So the disk reads large payloads straight from their memory. That
// works only for whole pages, so a gap before the block gives its payload the same offset within a
// page of the file as it has in memory. Readers of every format skip gaps.

var pageBytes = os.Getpagesize()

// isLarge reports whether a payload is worth a gap and a wait for the disk.
func isLarge(payload []byte) bool { return len(payload) >= 256*pageBytes }

// toPageBoundary is the distance from the start of b to the next page.
func toPageBoundary(b []byte) int {
	return int(-uintptr(unsafe.Pointer(unsafe.SliceData(b))) % uintptr(pageBytes))
}

// gapBefore is how far after an offset a block must begin to be written directly.
func gapBefore(rec Record, at int64) int {
	boundary := at + int64(block.HeaderBytes(rec.Header.Count)+toPageBoundary(rec.Payload))
	return int(-boundary & int64(pageBytes-1))
}

// gapsMax bounds the gaps of a batch. It is 0 if no payload is large.
func gapsMax(batch []Record) (bytes int64) {
	for _, rec := range batch {
		if isLarge(rec.Payload) {
			bytes += int64(pageBytes)
		}
	}
	return bytes
}

// directWriter writes the whole pages of a large payload to direct, and both its ends to buffered.
// These are the same file.
type directWriter struct{ buffered, direct io.WriterAt }

func (w directWriter) WriteAt(payload []byte, at int64) (int, error) {
	head, err := w.buffered.WriteAt(payload[:toPageBoundary(payload)], at)
	if err != nil {
		return head, err
	}
	end := head + (len(payload)-head)/pageBytes*pageBytes
	if _, err := w.direct.WriteAt(payload[head:end], at+int64(head)); err != nil {
		end = head // some file systems need larger units; any other fault will repeat
	}
	tail, err := w.buffered.WriteAt(payload[end:], at+int64(end))
	return end + tail, err
}
