package kvstore_test

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
)

// offerAll stores blocks as the engine does, in virtual time.
func offerAll(s *kvstore.Store, hs []block.Header, r kvstore.Retention) {
	for _, h := range hs {
		w, retry := s.Offer(h, r)
		for ; retry; w, retry = s.Offer(h, r) {
			time.Sleep(time.Millisecond)
		}
		if w != nil {
			copy(w.Bytes(), payloadOf(h.ID))
			w.Commit()
		}
	}
}

// readAll streams the cached part of a chain, checks it, and returns its length.
func readAll(t *testing.T, s *kvstore.Store, hs []block.Header, window int) (n int) {
	t.Helper()
	run := s.Lookup(idsOf(hs))
	defer run.Close()
	run.ReleaseBlocks()
	for ids := range slices.Chunk(idsOf(hs[:run.Len()]), window) {
		err := s.Read(t.Context(), ids, func(ref *kvstore.Ref) {
			defer ref.Release()
			if err := right(ref, hs[n]); err != nil {
				t.Error(err)
			}
			n++
		})
		if err != nil {
			t.Errorf("block %d: %v", n, err)
			break
		}
	}
	return n
}

func diskWithLatency(batch time.Duration, err error) *fakeDisk {
	d := newFakeDisk()
	d.onPut = func(ctx context.Context, records []kvstore.Record) ([]kvstore.Record, error) {
		select {
		case <-time.After(batch):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if err != nil {
			return nil, err
		}
		return records, nil
	}
	return d
}

// Concurrent chains, each longer than RAM, are stored and restored whole.
func TestChainsLongerThanRAM(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed, 0))
			ram := 8 + rnd.IntN(24)
			s := open(t, kvstore.Options{RAMBytes: ramFor(ram), Queue: blockBytes() * (1 + rnd.IntN(ram)),
				Disk: diskWithLatency(time.Duration(rnd.IntN(20))*time.Millisecond, nil)})
			done := make(chan struct{})
			for prompt := range 3 {
				hs := headers(prompt, ram*(2+rnd.IntN(7)))
				go func() {
					defer func() { done <- struct{}{} }()
					offerAll(s, hs, kvstore.AnyTier)
					time.Sleep(time.Millisecond) // until the last digest is made
					if n := readAll(t, s, hs, ram/8); n != len(hs) {
						t.Errorf("seed %d: %d of %d blocks through RAM for %d", seed, n, len(hs), ram)
					}
				}()
			}
			for range 3 {
				<-done
			}
			flush(t, s)
			synctest.Wait() // a loader may still be ending
			if err := s.Idle(); err != nil {
				t.Errorf("seed %d: %v", seed, err)
			}
		})
	}
}

func TestBrokenDiskEndsBackpressure(t *testing.T) {
	for name, batch := range map[string]time.Duration{"full": time.Millisecond, "frozen": time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			s := open(t, kvstore.Options{RAMBytes: ramFor(16), Disk: diskWithLatency(batch, kvstore.ErrFull)})
			hs, begin := headers(1, 100), time.Now()
			offerAll(s, hs, kvstore.AnyTier)
			synctest.Wait()
			if n, took := readAll(t, s, hs, 2), time.Since(begin); n != 16 || took > 31*time.Second {
				t.Errorf("%s disk: %d blocks cached after %s, want the 16 that fit RAM", name, n, took)
			}
		})
	}
}

// A transfer longer than RAM needs no disk.
func TestDeliverWithoutStoring(t *testing.T) {
	s := open(t, kvstore.Options{RAMBytes: ramFor(8)})
	hs := headers(1, 50)
	for _, h := range hs {
		record := sealed(h)
		in, err := s.Receive(t.Context(), record.Header)
		if err != nil {
			t.Fatal(err)
		}
		copy(in.Bytes(), record.Payload)
		if err := in.Verify(); err != nil {
			t.Fatal(err)
		}
		ref, err := in.Deliver(kvstore.AnyTier)
		if err != nil {
			t.Fatal(err)
		}
		if err := right(ref, h); err != nil {
			t.Error(err)
		}
		ref.Release()
	}
	if n := readAll(t, s, hs, 1); n != 7 {
		t.Errorf("%d blocks stayed, want all that fit beside the one in transit", n)
	}
}

func TestRAMOnlyBlocksStayOffDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newFakeDisk()
		s := open(t, kvstore.Options{Disk: d})
		hs := headers(1, 10)
		offerAll(s, hs, kvstore.RAMOnly)
		flush(t, s)
		if n := readAll(t, s, hs, 4); n != 10 {
			t.Errorf("%d blocks cached, want 10", n)
		}
		if err := s.Pin(hs[9].ID); err != nil {
			t.Fatal(err)
		}
		offerAll(s, hs[:3], kvstore.AnyTier) // an ordinary request shares the beginning
		if out, err := s.Export(t.Context(), io.Discard, block.ID{}); err != nil || out.Blocks != 3 {
			t.Errorf("export: %+v, %v; want 3 blocks", out, err)
		}
		closeStore(t, s)
		if d.blocks() != 3 {
			t.Errorf("%d blocks on disk, want 3", d.blocks())
		}
	})
}

const ringPayload = 128 << 10

func openRingStore(t *testing.T, dir string) *kvstore.Store {
	t.Helper()
	s, err := kvstore.Open(kvstore.Options{Dir: dir, RAMBytes: 8 * ringPayload, DiskBytes: 512 * ringPayload})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeStore(t, s) })
	return s
}

func fillRing(t *testing.T, s *kvstore.Store, hs []block.Header) {
	for _, h := range hs {
		h.PayloadBytes = ringPayload
		w, retry := s.Offer(h, kvstore.AnyTier)
		for ; retry; w, retry = s.Offer(h, kvstore.AnyTier) {
			flush(t, s)
		}
		if w != nil {
			w.Commit()
		}
	}
	flush(t, s)
}

// A chain longer than the disk keeps its beginning, also on a ring that was full before.
func TestChainLongerThanDisk(t *testing.T) {
	longRun(t)
	s := openRingStore(t, t.TempDir())
	for prompt := range 3 {
		hs := headers(prompt, 600)
		fillRing(t, s, hs)
		n := slices.IndexFunc(hs, func(h block.Header) bool { return !s.Holds(h.ID) })
		if want := int(s.Capacity(kvstore.AnyTier) / ringPayload); n != want || want < 300 {
			t.Errorf("prompt %d: the first %d blocks are cached, capacity %d", prompt, n, want)
		}
	}
}

func TestLongChainInUseSurvivesWrap(t *testing.T) {
	longRun(t)
	s, hot := openRingStore(t, t.TempDir()), headers(0, 160)
	fillRing(t, s, hot)
	for prompt := range 30 {
		fillRing(t, s, headers(1+prompt, 32))
		run := s.Lookup(idsOf(hot))
		n := run.Len()
		run.Close()
		if n != len(hot) {
			t.Fatalf("after %d other prompts, %d of %d blocks are left", prompt+1, n, len(hot))
		}
	}
}

func TestOldestGoesFirstAfterRestart(t *testing.T) {
	dir := t.TempDir()
	s, older, newer := openRingStore(t, dir), headers(0, 200), headers(1, 100)
	fillRing(t, s, slices.Concat(older, newer))
	closeStore(t, s)
	s = openRingStore(t, dir)
	fillRing(t, s, headers(2, 150))
	lost := func(h block.Header) bool { return !s.Holds(h.ID) }
	if a, b := slices.ContainsFunc(older, lost), slices.ContainsFunc(newer, lost); !a || b {
		t.Errorf("blocks lost of the older chain: %t, of the newer: %t", a, b)
	}
}

// A shutdown that runs out of time must leave a prefix, not a suffix.
func TestCloseSavesParentsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, hs := newFakeDisk(), headers(1, 20)
		s := open(t, kvstore.Options{Disk: d, Admission: 2})
		for i := range hs {
			offerAll(s, hs[i:i+1], kvstore.AnyTier)
			time.Sleep(time.Second)
		}
		closeStore(t, s)
		if !slices.Equal(d.mu.order, idsOf(hs)) {
			t.Errorf("written in the order %v, want %v", d.mu.order, idsOf(hs))
		}
	})
}
