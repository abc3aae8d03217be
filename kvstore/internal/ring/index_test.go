package ring

import (
	"bytes"
	"errors"
	"log/slog"
	mrand "math/rand/v2"
	"slices"
	"testing"
	"unique"

	"tandem/internal/need"
	"tandem/kvstore/block"
)

// Whatever the limit, no survivor lacks an ancestor that was in its generation.
func TestSurvivorsLeaveNoHoles(t *testing.T) {
	rnd := mrand.New(mrand.NewPCG(1, 1))
	db, rounds := testIndexDB(t), uint64(300)
	if testing.Short() {
		rounds = 30
	}
	for round := range rounds {
		x := diskIndex{db: db, blocks: map[block.ID]usage{}}
		gens := []*generation{{seq: 3 * round}, {seq: 3*round + 1}, {seq: 3*round + 2}}
		metas, written := map[block.ID]diskMeta{}, map[*generation][]diskBlock{}
		var ids []block.ID
		for i := range 60 {
			id := block.ID{byte(i), 1}
			m := diskMeta{fingerprint: unique.Make(block.Fingerprint{}), count: 1, payload: uint32(1 + rnd.IntN(5000))}
			gen := 0
			if len(ids) > 0 && rnd.IntN(5) > 0 {
				parent := ids[rnd.IntN(len(ids))]
				m.parent, m.start = parent, metas[parent].start+1
				gen = int(x.blocks[parent].gen.seq % 3)
			}
			gen = min(gen+rnd.IntN(5)/4, 2) // children are as young or younger
			metas[id], written[gens[gen]] = m, append(written[gens[gen]], diskBlock{id, m, int64(i)})
			x.add(diskBlock{id, m, int64(i)}, nil, gens[gen])
			ids = append(ids, id)
			if rnd.IntN(6) == 0 {
				x.touch(ids[i:])
			}
		}
		for g, blocks := range written {
			if err := db.put(g.seq, blocks); err != nil {
				t.Fatal(err)
			}
		}
		pinned := func(id block.ID) bool { return id[0]%7 == 0 }
		limit := int64(rnd.IntN(200_000))
		got := map[block.ID]bool{}
		var sum int64
		for _, s := range x.survivors(gens[0], gens[1:], pinned, limit) {
			if parent, here := x.blocks[s.parent]; here && parent.gen == gens[0] && !got[s.parent] {
				t.Fatalf("round %d: block %s comes before its parent", round, s.id)
			}
			got[s.id] = true
			sum += s.bytes()
		}
		if sum > limit {
			t.Fatalf("round %d: %d bytes survive; the limit is %d", round, sum, limit)
		}
		for _, s := range x.survivors(gens[0], gens[1:], pinned, 1<<40) {
			got[s.id] = true
		}
		for id, e := range x.blocks {
			if (e.touched || pinned(id)) && e.gen == gens[0] && !got[id] {
				t.Fatalf("round %d: without a limit block %s, which was touched or pinned, should survive", round, id)
			}
			if p, here := x.blocks[metas[id].parent]; here && p.gen == gens[0] && e.gen != gens[0] && !got[metas[id].parent] {
				t.Fatalf("round %d: without a limit block %s, which has a younger child, should survive", round, metas[id].parent)
			}
		}
	}
}

func TestEntries(t *testing.T) {
	h := newRingMaker(1, 32).chain(3, 2)[1].Header
	want := diskBlock{h.ID, diskMetaOf(h), 12345}
	key, value := entryKey(7, h.ID), entryValue(want)
	if got, err := parseEntry(key, value); err != nil || got != want {
		t.Errorf("%x, %x becomes %+v, %v", key, value, got, err)
	}
	for _, key := range [][]byte{key[1:], append(bytes.Clone(key), 0), entryKey(7, block.ID{})} {
		if _, err := parseEntry(key, value); err == nil {
			t.Errorf("the key %x passes", key)
		}
	}
	for name, spoil := range map[string]func([]byte) []byte{
		"short":       func(b []byte) []byte { return b[1:] },
		"long":        func(b []byte) []byte { return append(b, 0) },
		"start":       func(b []byte) []byte { b[51] = 0x80; return b },
		"no count":    func(b []byte) []byte { clear(b[52:56]); return b },
		"count":       func(b []byte) []byte { b[54] = 1; return b },
		"no payload":  func(b []byte) []byte { clear(b[56:60]); return b },
		"big payload": func(b []byte) []byte { b[59] = 0xff; return b },
		"far":         func(b []byte) []byte { b[67] = 1; return b },
		"negative":    func(b []byte) []byte { b[67] = 0x80; return b },
	} {
		if _, err := parseEntry(key, spoil(bytes.Clone(value))); err == nil {
			t.Errorf("%s: it passes", name)
		}
	}
}

// FuzzEntry: what passes is written again as it was, and stays within limits.
func FuzzEntry(f *testing.F) {
	h := newRingMaker(1, 32).chain(3, 2)[1].Header
	f.Add(entryKey(1, h.ID), entryValue(diskBlock{h.ID, diskMetaOf(h), 4096}))
	f.Fuzz(func(t *testing.T, key, value []byte) {
		b, err := parseEntry(key, value)
		if err != nil {
			return
		}
		if !bytes.Equal(b.id[:], key[8:]) || !bytes.Equal(entryValue(b), value) {
			t.Fatalf("%x, %x became %+v", key, value, b)
		}
		if b.offset < 0 || b.end() <= b.offset || b.payload > diskPayloadMax {
			t.Fatalf("beyond a limit: %+v", b)
		}
	})
}

func FuzzIndexFile(f *testing.F) {
	h := newRingMaker(1, 32).chain(3, 2)[1].Header
	text := appendEntries(nil, []diskBlock{{h.ID, diskMetaOf(h), 4096}})
	f.Add(text)
	f.Add(append(bytes.Clone(text), text[:20]...))
	f.Add(text[:len(text)-1])
	f.Fuzz(func(t *testing.T, text []byte) {
		if blocks, ok := parseEntries(text); ok && !bytes.Equal(appendEntries(nil, blocks), text) {
			t.Fatalf("%x became %+v", text, blocks)
		}
	})
}

func testIndexDB(t *testing.T) *indexDB {
	t.Helper()
	db, err := openIndexDB(slog.New(slog.NewTextHandler(testWriter{t}, nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.close() })
	return db
}

// The largest generations span many of Badger's tables. Each comes back whole from its
// index file, alone and whatever the order, and leaves nothing when it is purged.
func TestIndexOfLargeGenerations(t *testing.T) {
	t.Parallel()
	longRun(t)
	geo := geometryOf(ringBudgetMax)
	blocks := make([]diskBlock, geo.capacity/geo.floor)
	meta := diskMetaOf(newRingMaker(1, 2).chain(1, 1)[0].Header)
	for i := range blocks {
		blocks[i] = diskBlock{block.ID{byte(i), byte(i >> 8), 1}, meta, int64(i)}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	from, to := testIndexDB(t), testIndexDB(t)
	want := [][]diskBlock{blocks, blocks[:10]}
	for seq, blocks := range want {
		must(from.put(uint64(seq), blocks))
	}
	must(from.delete(0, blocks[0]))
	want[0] = blocks[1:]
	for _, seq := range []uint64{1, 0} {
		listed, err := from.list(seq)
		must(err)
		text := appendEntries(nil, listed)
		if int64(len(text)) > geo.index*3/4 {
			t.Errorf("the index file has %d bytes of %d", len(text), geo.index)
		}
		parsed, _ := parseEntries(text)
		must(to.put(seq, parsed))
	}
	for _, seq := range []uint64{1, 0} {
		if got, err := to.list(seq); err != nil || !slices.Equal(got, want[seq]) {
			t.Errorf("generation %d has %d of %d entries, %v", seq, len(got), len(want[seq]), err)
		}
	}
	must(to.purge(1)) // with a later version than the restored entries
	if got, err := to.list(1); err != nil || len(got) > 0 {
		t.Errorf("%d entries are left, %v", len(got), err)
	}
}

// Without Badger's compactors, deleted entries must still be dropped.
func TestIndexCompactsAfterWrites(t *testing.T) {
	need.Long(t)
	t.Parallel()
	x, blocks := testIndexDB(t), make([]diskBlock, compactEvery/2)
	meta := diskMetaOf(newRingMaker(1, 2).chain(1, 1)[0].Header)
	for i := range blocks {
		blocks[i] = diskBlock{block.ID{byte(i), byte(i >> 8), 1}, meta, int64(i)}
	}
	const generations = 6
	for seq := range uint64(generations) {
		if err := errors.Join(x.put(seq, blocks), x.delete(seq, blocks[1:]...), x.put(seq, blocks[:1])); err != nil {
			t.Fatal(err)
		}
		x.compactors.Wait()
	}
	kept := 0
	for _, table := range x.db.Tables() {
		kept += int(table.KeyCount)
	}
	if kept > generations*compactEvery/2 {
		t.Errorf("the tables keep %d of %d written entries", kept, generations*compactEvery)
	}
	for seq := range uint64(generations) {
		if got, err := x.list(seq); err != nil || !slices.Equal(got, blocks[:1]) {
			t.Errorf("generation %d has %d entries, %v", seq, len(got), err)
		}
	}
}
