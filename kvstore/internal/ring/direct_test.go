package ring

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// largeChain has payloads at random offsets within a page.
func largeChain(number int32, n int) (ringMaker, []Record) {
	m, random := newRingMaker(64, 64*pageBytes/4096), rand.New(rand.NewPCG(uint64(number), 1))
	chain := m.chain(number, n)
	for i := 1; i < n; i++ {
		skip := random.IntN(pageBytes)
		chain[i].Payload = append(make([]byte, skip), chain[i].Payload...)[skip:]
	}
	return m, chain
}

// pageWriter takes only whole units, as a file without the page cache does.
type pageWriter struct {
	file          *os.File
	unit, written int
}

func (w *pageWriter) WriteAt(b []byte, at int64) (int, error) {
	if toPageBoundary(b) != 0 || len(b)%w.unit != 0 || at%int64(w.unit) != 0 {
		return 0, errors.New("invalid argument")
	}
	w.written += len(b)
	return w.file.WriteAt(b, at)
}

func TestDirectWritesAreWholePagesOrFallBack(t *testing.T) {
	_, large := largeChain(1, 6)
	small := newRingMaker(1, 2).chain(2, 2)
	batch := slices.Concat(large[:3], small, large[3:])
	for unit, least := range map[int]int{pageBytes: len(large) * (len(large[0].Payload) - pageBytes), 1 << 30: 0} {
		f, err := os.Create(filepath.Join(t.TempDir(), dataName))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if _, err := writeBlocks(f, nil, 0, small); err != nil { // as a failed batch leaves it, in the first gap
			t.Fatal(err)
		}
		direct := &pageWriter{file: f, unit: unit}
		blocks, err := writeBlocks(f, direct, 0, batch)
		if err != nil || direct.written < least {
			t.Fatalf("unit %d: %d bytes were written directly, want at least %d: %v", unit, direct.written, least, err)
		}
		if found, err := scanBlocks(f, blocks[len(blocks)-1].end()); err != nil || !slices.Equal(found, blocks) {
			t.Errorf("unit %d: a scan finds %v, want %v: %v", unit, found, blocks, err)
		}
		for i, b := range blocks {
			payload := make([]byte, len(batch[i].Payload))
			if _, err := readBlock(f, b, func(int) []byte { return payload }); err != nil || !bytes.Equal(payload, batch[i].Payload) {
				t.Errorf("unit %d: block %d differs: %v", unit, i, err)
			}
		}
	}
}

func TestDirectAndBufferedBlocksSurviveRestarts(t *testing.T) {
	m, chain := largeChain(3, 12)
	budget, direct := int64(48*len(chain[0].Payload)), false
	closed, killed := t.TempDir(), t.TempDir()
	r := openTestRing(t, closed, Options{Bytes: budget, Direct: func() bool { return direct }})
	const beforeKill = 4 // within the first generation, which has no index file yet
	for i, rec := range chain {
		if i == beforeKill {
			copyFolder(t, killed, closed)
		}
		direct = i%3 != 2
		put(t, r, rec)
		if !m.verify(t, r, rec.Header.ID) {
			t.Errorf("block %d is not found after its write", i)
		}
	}
	closeRing(t, r)
	for dir, blocks := range map[string][]Record{closed: chain, killed: chain[:beforeKill]} {
		r := openTestRing(t, dir, Options{Bytes: budget})
		for i, rec := range blocks {
			if !m.verify(t, r, rec.Header.ID) {
				t.Errorf("block %d of %d is not found after a restart", i, len(blocks))
			}
		}
	}
}
