package kvstore_test

import (
	"testing"

	"tandem/kvstore"
)

func TestResizeGrowsAndShrinksTheRAMTier(t *testing.T) {
	s := open(t, kvstore.Options{RAMBytes: ramFor(4), RAMBytesMax: ramFor(12)})
	for prompt := range 3 {
		mustPut(t, s, headers(prompt, 2))
	}
	if got := s.Stats().RAM.Blocks; got != 4 {
		t.Errorf("%d blocks in a tier of 4", got)
	}
	s.Resize(ramFor(100))
	if got := s.Capacity(kvstore.AnyTier); got != ramFor(12) {
		t.Errorf("capacity %d, want %d", got, ramFor(12))
	}
	long := headers(7, 8)
	mustPut(t, s, long)
	wantRun(t, s, long, 8, 8)
	s.Resize(0)
	if ram := s.Stats().RAM; ram.Blocks != 4 || ram.Budget != ramFor(4) {
		t.Errorf("after shrinking: %+v", ram)
	}
	checkStore(t, s)
}
