package kvstore_test

import (
	"slices"
	"testing"

	"tandem/kvstore"
)

func TestDiscardDeletesPinnedUsedAndUnwrittenBlocks(t *testing.T) {
	o := kvstore.Options{Dir: t.TempDir(), DiskBytes: 256 << 20}
	s, chain := open(t, o), headers(1, 20)
	ids := idsOf(chain)
	mustPut(t, s, chain[:4])
	if err := s.Pin(ids[2]); err != nil {
		t.Fatal(err)
	}
	run := s.Lookup(ids)
	put(s, chain[4:])
	if _, err := s.Discard(t.Context(), ids[1]); err != nil {
		t.Fatal(err)
	}
	run.Close()
	wantOnlyFirst := func(s *kvstore.Store) {
		t.Helper()
		mustPut(t, s, nil)
		checkStore(t, s)
		if i := slices.IndexFunc(ids[1:], s.Holds); i >= 0 || !s.Holds(ids[0]) {
			t.Errorf("block %d is wrongly held or deleted", i+1)
		}
	}
	wantOnlyFirst(s)
	closeStore(t, s)
	wantOnlyFirst(open(t, o))
}

func TestABlockWithNaNIsNotStored(t *testing.T) {
	s, chain := open(t, kvstore.Options{}), headers(1, 3)
	w, _ := s.Reserve(chain[0])
	clear(w.Bytes())
	w.Bytes()[1] = 0x7e
	w.Commit()
	put(s, chain[1:])
	mustPut(t, s, nil)
	if slices.ContainsFunc(idsOf(chain), s.Holds) {
		t.Error("the block, or one after it, is held")
	}
}
