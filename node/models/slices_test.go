package models

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

var deepModel = sync.OnceValue(func() []byte { return gguftest.Files(gguftest.Named("llama", 12))[0] })

// fetchSlice makes a slice of deepModel and compares its tensors with the model's.
func fetchSlice(t *testing.T, s *Store, from, to int, sources ...PeerSource) slice.Stage {
	t.Helper()
	var last Progress
	stage, err := s.Slice(t.Context(), offer("m", deepModel()), sources, from, to, func(p Progress) { last = p })
	if err != nil || last.Completed != last.Total {
		t.Fatalf("progress %+v, error %v", last, err)
	}
	index, err := slice.ReadIndex(filepath.Dir(stage.Path))
	if err != nil || len(index.Files[0].Extents) < 9*(to-from) {
		t.Fatal(index, err)
	}
	for _, f := range index.Files {
		data, _ := os.ReadFile(filepath.Join(filepath.Dir(stage.Path), f.Name))
		for _, e := range f.Extents {
			if !bytes.Equal(data[e.At:][:e.Bytes], deepModel()[e.Offset:][:e.Bytes]) {
				t.Fatalf("%s differs from the model at %+v", f.Name, e)
			}
		}
	}
	return stage
}

func TestSliceFetchesOnlyMissingLayers(t *testing.T) {
	s, peer := peerStore(t), honest(t, "a", deepModel())
	if _, err := s.CopyHead(t.Context(), offer("m", deepModel()), []PeerSource{peer}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ from, to, missing int }{{4, 8, 4}, {5, 9, 1}, {4, 10, 1}} {
		before := peer.asked()
		fetchSlice(t, s, c.from, c.to, peer)
		if got, most := peer.asked()-before, len(listOf(deepModel()).Chunks)*c.missing/12+2; got < 1 || got > most {
			t.Errorf("%+v: %d chunks fetched, want 1 to %d", c, got, most)
		}
	}
	if dirs := s.sliceDirs(""); len(dirs) != slicesPerModel {
		t.Errorf("slices: %v", dirs)
	}
}

func TestSliceSurvivesRestartUntilStale(t *testing.T) {
	s, digest := peerStore(t), sum(deepModel())
	stage := fetchSlice(t, s, 0, 4, honest(t, "a", deepModel()))
	s, _ = newStore(t, func(c *Config) { c.Dir = s.cfg.Dir })
	fetchSlice(t, s, 0, 4)
	if err := os.Truncate(stage.Path, 100); err != nil {
		t.Fatal(err)
	}
	fetchSlice(t, s, 0, 4, honest(t, "a", deepModel()))
	s.now = func() time.Time { return time.Now().Add(SliceKept + time.Hour) }
	s.cleanPeers()
	if _, ok := s.StoredSlice(digest, 0, 4); ok {
		t.Error("a stale slice remains")
	}
}

func TestSliceResumesAndRepairs(t *testing.T) {
	s, first, second := peerStore(t), honest(t, "a", deepModel()), honest(t, "b", deepModel())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := s.Slice(ctx, offer("m", deepModel()), []PeerSource{first}, 1, 12, func(p Progress) {
		if p.Completed > p.Total*2/3 {
			cancel()
		}
	})
	if _, ok := s.StoredSlice(sum(deepModel()), 1, 12); ok || !errors.Is(err, context.Canceled) {
		t.Fatalf("stored: %v, error %v", ok, err)
	}
	path := filepath.Join(s.sliceDir(sum(deepModel()), slice.Part{From: 1, To: 12}), "layers.gguf")
	data, _ := os.ReadFile(path)
	write(t, path, flipped(data, len(data)/4))
	fetchSlice(t, s, 1, 12, second)
	if all := len(listOf(deepModel()).Chunks); second.asked() > all/2 {
		t.Errorf("%d of %d chunks were fetched on resuming", second.asked(), all)
	}
}

// The columns of a rank are pieces of every row, which chunks cut anywhere.
func TestRankSliceResumes(t *testing.T) {
	s, peer := peerStore(t), honest(t, "a", deepModel())
	part := slice.Part{To: 12, Rank: &slice.Rank{Shares: []int{1, 3}, Index: 1}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := s.SlicePart(ctx, offer("m", deepModel()), []PeerSource{peer}, part, func(p Progress) {
		if p.Completed > p.Total*2/3 {
			cancel()
		}
	})
	second := honest(t, "b", deepModel())
	stage, resumed := s.SlicePart(t.Context(), offer("m", deepModel()), []PeerSource{second}, part, nil)
	if all := len(listOf(deepModel()).Chunks); !errors.Is(err, context.Canceled) || resumed != nil || second.asked() > all/2 {
		t.Fatalf("%v, then %v after %d of %d chunks", err, resumed, second.asked(), all)
	}
	index, _ := slice.ReadIndex(filepath.Dir(stage.Path))
	data, _ := os.ReadFile(stage.Path)
	strided := 0
	for _, e := range index.Files[0].Extents {
		strided += int(min(1, e.Count))
		for i := range max(1, e.Count) {
			if !bytes.Equal(data[e.At+i*e.Step:][:e.Bytes], deepModel()[e.Offset+i*e.Stride:][:e.Bytes]) {
				t.Fatalf("piece %d of %+v differs from the model", i, e)
			}
		}
	}
	if strided != 2*12 {
		t.Errorf("%d tensors are cut by columns", strided)
	}
}

func TestSliceWithBadPeers(t *testing.T) {
	for name, vice := range vices {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s, bad := impatientStore(t), honest(t, "bad", deepModel()).with(func(n *node) { vice.spoil(n, deepModel()) })
				fetchSlice(t, s, 8, 12, bad, honest(t, "a", deepModel()), honest(t, "b", deepModel()))
				if name != "flips" && name != "dies" {
					return
				}
				_, err := s.Slice(t.Context(), offer("m", deepModel()), []PeerSource{bad}, 0, 4, nil)
				if _, ok := s.StoredSlice(sum(deepModel()), 0, 4); ok || !errors.Is(err, vice.want) {
					t.Errorf("stored: %v, error %v", ok, err)
				}
			})
		})
	}
}

func TestSliceOnAFullDisk(t *testing.T) {
	s, peer := peerStore(t), honest(t, "a", deepModel())
	fetchSlice(t, s, 0, 4, peer)
	s.free = func(string) (int64, error) { return (2 - int64(len(s.sliceDirs("")))) << 40, nil } // room for one
	fetchSlice(t, s, 2, 6, peer)
	s.free = func(string) (int64, error) { return 0, nil }
	if _, err := s.Slice(t.Context(), offer("m", deepModel()), []PeerSource{peer}, 6, 8, nil); !errors.As(err, new(*SpaceError)) {
		t.Errorf("got %v", err)
	}
}

func TestSlicesAheadStayWithinTheBudget(t *testing.T) {
	s, peer := peerStore(t), honest(t, "a", deepModel())
	parts := []slice.Part{{From: 1, To: 4}, {From: 4, To: 7}, {From: 7, To: 10}}
	ahead := func(budget int64, parts ...slice.Part) error {
		return s.SliceAhead(t.Context(), offer("m", deepModel()), []PeerSource{peer}, parts, budget)
	}
	if err := ahead(1<<40, parts[0]); err != nil {
		t.Fatal(err)
	}
	budget := s.SliceBytes() * 5 / 2
	if err := ahead(budget, parts...); !errors.Is(err, ErrOverBudget) || len(s.sliceDirs("")) != 2 || s.SliceBytes() > budget {
		t.Errorf("%v with %d of %d bytes in %v", err, s.SliceBytes(), budget, s.sliceDirs(""))
	}
	if err := ahead(2*budget, parts...); err != nil {
		t.Fatal(err)
	}
	for _, p := range parts {
		fetchSlice(t, s, p.From, p.To) // without a source
	}
	if err := ahead(2*budget, slice.Part{From: 2, To: 5}); err != nil || len(s.sliceDirs("")) != 2 {
		t.Errorf("after a new plan: %v, %v", err, s.sliceDirs(""))
	}
}
