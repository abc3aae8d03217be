package models

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"tandem/node/models/gguf/gguftest"
	"tandem/node/models/slice"
)

// earlyFile is an EarlySource that has so many bytes of a file.
type earlyFile struct {
	data    []byte
	arrived int
	reads   atomic.Int32
}

func (e *earlyFile) Head(context.Context, string) ([]byte, error) { return e.data[:len(e.data)/2], nil }

func (e *earlyFile) ReadAt(_ context.Context, _ string, b []byte, from int64) error {
	if int(from)+len(b) > e.arrived {
		return ErrNotArrived
	}
	e.reads.Add(1)
	copy(b, e.data[from:])
	return nil
}

func TestEarlySliceResumesAndKeepsOnlyVerifiedChunks(t *testing.T) {
	model := deepModel()
	for _, part := range []slice.Part{{From: 2, To: 12}, {From: 2, To: 12, Sparse: true}} {
		s, want := peerStore(t), offer("m", model)
		spoilt := slices.Clone(model)
		spoilt[len(model)*3/4]++
		source := &earlyFile{data: spoilt, arrived: len(model) / 2}
		if err := s.SliceEarly(t.Context(), want, source, part, nil); !errors.Is(err, ErrNotArrived) {
			t.Fatal(err)
		}
		source.arrived = len(model)
		if err := s.SliceEarly(t.Context(), want, source, part, nil); err != nil || int(source.reads.Load()) > len(listOf(model).Chunks) {
			t.Fatalf("%+v: %d reads for %d chunks, error %v", part, source.reads.Load(), len(listOf(model).Chunks), err)
		}
		if _, complete := s.StoredPart(want.Digest, part); complete {
			t.Fatalf("%+v is complete before it is verified", part)
		}

		peer := honest(t, "a", model)
		if _, err := s.CopyHead(t.Context(), want, []PeerSource{peer}); err != nil {
			t.Fatal(err)
		}
		before := peer.asked()
		stage, err := s.SlicePart(t.Context(), want, []PeerSource{peer}, part, nil)
		if err != nil || peer.asked()-before != 1 {
			t.Fatalf("%+v: %d chunks were fetched again, want the spoilt one; error %v", part, peer.asked()-before, err)
		}
		index, _ := slice.ReadIndex(filepath.Dir(stage.Path))
		data, _ := os.ReadFile(stage.Path)
		for _, e := range index.Files[0].Extents {
			if !bytes.Equal(data[e.At:][:e.Bytes], model[e.Offset:][:e.Bytes]) {
				t.Fatalf("%+v differs from the model at %+v", part, e)
			}
		}
	}
}

func TestSeparateHeadIsCopiedBesideTheSlices(t *testing.T) {
	head := gguftest.Files(gguftest.HeadOnly(gguftest.Predicting("glm4moe", 4, 1), 4))[0]
	s, peer := peerStore(t), honest(t, "a", deepModel())
	path, err := s.SliceMTP(t.Context(), offer("m", deepModel()), Part{Digest: sum(head), Size: int64(len(head))}, []PeerSource{honest(t, "a", head)}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, to := range []int{4, 5, 6} { // they displace only each other
		fetchSlice(t, s, 0, to, peer)
	}
	if data, err := os.ReadFile(path); !bytes.Equal(data, head) {
		t.Errorf("%d of %d bytes, error %v", len(data), len(head), err)
	}
	if s.RemoveSlices(sum(deepModel())); s.SliceBytes() != 0 {
		t.Errorf("%v remain", s.sliceDirs(""))
	}
}
