package kvstore_test

import (
	"slices"
	"testing"

	"tandem/kvstore"
	"tandem/kvstore/block"
)

func wantWarmed(t *testing.T, s *kvstore.Store, fingerprint block.Fingerprint, blocks int) {
	t.Helper()
	if tokens, err := s.Warm(t.Context(), fingerprint); err != nil || tokens != blocks*testCount {
		t.Errorf("%d tokens were read (%v), want %d", tokens, err, blocks*testCount)
	}
}

func inRAM(s *kvstore.Store, hs []block.Header) bool {
	run := s.Lookup(idsOf(hs))
	defer run.Close()
	_, onDisk := run.Span(run.Len())
	return run.Len() == len(hs) && onDisk == 0
}

func TestWarmReadsTheMostUsedPrefixIntoFreeRAM(t *testing.T) {
	disk, rare, used, resident := newFakeDisk(), headers(1, 6), headers(2, 6), headers(3, 4)
	preload(disk, slices.Concat(rare, used))
	s := open(t, kvstore.Options{RAMBytes: ramFor(12), Disk: disk})
	mustPut(t, s, resident)
	s.Lookup(idsOf(used)).Close()
	wantWarmed(t, s, block.Fingerprint{8}, 0)
	wantWarmed(t, s, testPrint, 6)
	if !inRAM(s, used) || !inRAM(s, resident) || s.Stats().RAM.Evictions > 0 {
		t.Errorf("RAM: %+v", s.Stats().RAM)
	}
}

func TestWarmPrefersSharedPrefixesAfterARestart(t *testing.T) {
	disk := newFakeDisk()
	shared, ends := branches(6, 3)
	preload(disk, slices.Concat(headers(2, 6), shared, ends[0], ends[1]))
	s := open(t, kvstore.Options{RAMBytes: ramFor(8), Disk: disk})
	if wantWarmed(t, s, testPrint, 6); !inRAM(s, shared) {
		t.Error("the shared prefix is not in RAM")
	}
}
