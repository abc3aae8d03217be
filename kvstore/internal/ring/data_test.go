package ring

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"tandem/internal/platform"
	"tandem/kvstore/block"
)

// killedRing is a copy of the folder of a ring that is open and has blocks: what a
// process leaves that is killed. They were written one by one. data is the data file.
func killedRing(t *testing.T, chain []Record) (dir, data string) {
	t.Helper()
	open := ringDir(t)
	r := openTestRing(t, open, Options{Bytes: 32 << 20})
	for _, rec := range chain {
		put(t, r, rec)
	}
	dir = ringDir(t)
	copyFolder(t, dir, open)
	found, err := filepath.Glob(filepath.Join(dir, generationPrefix+"*", dataName))
	if err != nil || len(found) == 0 {
		t.Fatalf("%v, %v", found, err)
	}
	return dir, found[0]
}

func fileBytes(t *testing.T, path string) (length, onDisk int64) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size(), platform.DiskBytes(info)
}

// What was reserved, or written without a key, behind the last block is given back
// when a generation is sealed, and at the next start if the process was killed.
func TestRingGivesRoomInDataFileBack(t *testing.T) {
	t.Parallel()
	m := newRingMaker(4, 64)
	chain := m.chain(1, 5)
	var end int64
	for _, rec := range chain {
		end += diskMetaOf(rec.Header).bytes()
	}
	check := func(when, data string) {
		t.Helper()
		length, onDisk := fileBytes(t, data)
		if length != end || onDisk > end+64<<10 {
			t.Errorf("%s: the data file has %d bytes and takes %d; its blocks end at %d", when, length, onDisk, end)
		}
	}

	dir, data := killedRing(t, chain)
	f, err := os.OpenFile(data, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(bytes.Repeat([]byte{7}, 50_000), end); err != nil {
		t.Fatal(err)
	}
	if err := platform.Preallocate(f, end, 2<<20); err != nil {
		t.Fatal(err)
	}
	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	check("killed", data)
	for _, rec := range chain {
		if !m.verify(t, r, rec.Header.ID) {
			t.Errorf("block at %d is not found", rec.Header.Start)
		}
	}

	r = openTestRing(t, ringDir(t), Options{Bytes: 32 << 20})
	put(t, r, chain...)
	g := r.generations()[0]
	if _, onDisk := fileBytes(t, g.path(dataName)); onDisk < end {
		t.Errorf("%d bytes are reserved; %d were written", onDisk, end)
	}
	rollRing(t, r)
	check("sealed", g.path(dataName))
	if names := fileNames(g.dir); !slices.Equal(names, []string{dataName, indexName}) {
		t.Errorf("a sealed generation has the files %v", names)
	}
}

// A power cut may take the end of the data with it: those
// blocks are misses, and nothing else is lost.
func TestRingLosesOnlyTheEndOfCutData(t *testing.T) {
	t.Parallel()
	m := newRingMaker(4, 64)
	chain := m.chain(1, 10)
	dir, data := killedRing(t, chain)
	each := diskMetaOf(chain[0].Header).bytes()
	if err := os.Truncate(data, 6*each+100); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		r := openTestRing(t, dir, Options{Bytes: 32 << 20})
		for i, rec := range chain {
			if found := m.verify(t, r, rec.Header.ID); found != (i < 6) {
				t.Errorf("block %d: found is %t", i, found)
			}
		}
		if s := r.Stats(); s.SetAside > 0 || m.bad.Load() > 0 {
			t.Errorf("%d generations set aside, %d blocks damaged", s.SetAside, m.bad.Load())
		}
		closeRing(t, r)
	}
	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	put(t, r, chain...)
	for i, rec := range chain {
		if !m.verify(t, r, rec.Header.ID) {
			t.Errorf("block %d, stored anew, is not found", i)
		}
	}
}

// A generation of a process that was killed is sealed after the disk has taken its files, or
// else at the next start. Its blocks are found either way.
func TestRingSealsWhatIsSynced(t *testing.T) {
	t.Parallel()
	m := newRingMaker(4, 64)
	chain := m.chain(1, 3)
	_, data := killedRing(t, chain)
	for _, fails := range []error{errors.New("the disk fails"), nil} {
		r := openTestRing(t, ringDir(t), Options{Bytes: 32 << 20})
		g := r.newGeneration(1)
		g.dir = filepath.Dir(data)
		g.sync = func(*os.File) error { return fails }
		if err := r.loadOne(g); err != nil {
			t.Fatal(err)
		}
		if _, sealed := g.readIndex(); sealed != (fails == nil) || r.index.len() != len(chain) {
			t.Errorf("sync gives %v: sealed is %t, %d of %d blocks are found", fails, sealed, r.index.len(), len(chain))
		}
		if err := g.close(); err != nil {
			t.Error(err)
		}
	}
}

// Badger is the index: a block without an entry is not found, and the entries of a sealed
// generation come from its index file, which any Badger can load.
func TestBadgerIsTheIndex(t *testing.T) {
	t.Parallel()
	dir, m := ringDir(t), newRingMaker(1, 2)
	chain := m.chain(1, 5)
	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	put(t, r, chain...)
	g := r.generations()[0]
	if err := g.db.delete(g.seq, diskBlock{id: chain[4].Header.ID}); err != nil {
		t.Fatal(err)
	}
	r.Forget(chain[3].Header.ID)
	for range 2 {
		for i, rec := range chain {
			if found := m.verify(t, r, rec.Header.ID); found != (i < 3) {
				t.Errorf("block %d: found is %t", i, found)
			}
		}
		if entries, err := r.index.db.list(g.seq); len(entries) != 3 || err != nil {
			t.Errorf("Badger has %d entries, %v; wanted 3", len(entries), err)
		}
		closeRing(t, r)
		r = openTestRing(t, dir, Options{Bytes: 32 << 20})
	}
}

// A block whose key points into another's place makes its generation damaged, although
// the key is right by itself and lies within the file.
func TestRingSetsBlocksWithinOthersAside(t *testing.T) {
	t.Parallel()
	m := newRingMaker(4, 64)
	chain := m.chain(1, 4)
	open := ringDir(t)
	r := openTestRing(t, open, Options{Bytes: 32 << 20})
	put(t, r, chain[:3]...)
	<-r.pen
	err := r.index.db.put(r.active.seq, []diskBlock{{chain[3].Header.ID, diskMetaOf(chain[3].Header), 100}})
	r.pen <- struct{}{}
	if err != nil {
		t.Fatal(err)
	}
	closeRing(t, r)
	r = openTestRing(t, open, Options{Bytes: 32 << 20})
	if s := r.Stats(); s.SetAside != 1 || s.Blocks != 0 {
		t.Errorf("%+v; wanted one generation set aside", s)
	}
	put(t, r, chain...)
	for _, rec := range chain {
		if !m.verify(t, r, rec.Header.ID) {
			t.Error("a block that was stored anew is not found")
		}
	}
}

// Small blocks end a generation before its index outgrows its share of the budget.
func TestRingOfSmallBlocks(t *testing.T) {
	t.Parallel()
	dir := ringDir(t)
	m := newRingMaker(1, 2) // 512 bytes
	r := openTestRing(t, dir, Options{Bytes: 32 << 20})
	chain := m.chain(1, 3*int(r.geo.capacity/r.geo.floor))
	put(t, r, chain...)
	for range 2 {
		for _, rec := range chain {
			if !m.verify(t, r, rec.Header.ID) {
				t.Fatalf("block at %d is not found", rec.Header.Start)
			}
		}
		closeRing(t, r)
		r = openTestRing(t, dir, Options{Bytes: 32 << 20})
	}
	if n := r.Stats().Generations; n != 3 {
		t.Errorf("%d blocks are in %d generations; wanted 3", len(chain), n)
	}
	for _, g := range r.generations() {
		if _, onDisk := fileBytes(t, g.path(indexName)); onDisk > r.geo.index*3/4 {
			t.Errorf("an index file takes %d bytes of %d", onDisk, r.geo.index)
		}
	}
}

// A scan loses the block with a damaged header and no other.
func TestScanSkipsDamage(t *testing.T) {
	for _, m := range []ringMaker{newRingMaker(1, 2), newRingMaker(1, 32), newRingMaker(1, 1024)} {
		data, want := encodedBlocks(m.chain(1, 4))
		for i, b := range want {
			for _, at := range []int64{0, 9, 40} {
				data[b.offset+at] ^= 0x10
				got, err := scanBlocks(bytes.NewReader(data), int64(len(data)))
				if err != nil || !slices.Equal(got, slices.Delete(slices.Clone(want), i, i+1)) {
					t.Errorf("%d tokens, byte %d of block %d: %d blocks, %v", m.count, at, i, len(got), err)
				}
				data[b.offset+at] ^= 0x10
			}
		}
	}
}

func encodedBlocks(chain []Record) (data []byte, blocks []diskBlock) {
	for _, rec := range chain {
		blocks = append(blocks, diskBlock{rec.Header.ID, diskMetaOf(rec.Header), int64(len(data))})
		data = append(block.AppendHeader(data, rec.Header), rec.Payload...)
	}
	return data, blocks
}

// FuzzScanBlocks: whatever is found lies within the file and can be read.
func FuzzScanBlocks(f *testing.F) {
	data, _ := encodedBlocks(newRingMaker(1, 2).chain(1, 3))
	f.Add(data)
	f.Add(data[5 : len(data)-1])
	f.Fuzz(func(t *testing.T, data []byte) {
		blocks, err := scanBlocks(bytes.NewReader(data), int64(len(data)))
		if _, places := checkPlaces(blocks, int64(len(data))); err != nil || places != nil {
			t.Fatal(err, places)
		}
		for _, b := range blocks {
			if _, err := readBlock(bytes.NewReader(data), b, func(n int) []byte { return make([]byte, n) }); err != nil {
				t.Fatal(err)
			}
		}
	})
}
