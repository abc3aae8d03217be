package bulk

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

func TestCopyEqualsTheBuiltIn(t *testing.T) {
	source := rand.NewChaCha8([32]byte{1})
	random := rand.New(source)
	sizes := []int{0, 1, pieceBytes - 1, pieceBytes, 2*pieceBytes + 1, 2 * coreBytes, 2*coreBytes + 1}
	for round := range 10 {
		pairs, want := make([]Pair, round%4), make([][]byte, round%4)
		for i := range pairs {
			pairs[i] = Pair{make([]byte, sizes[random.IntN(len(sizes))]), make([]byte, sizes[random.IntN(len(sizes))])}
			_, _ = source.Read(pairs[i].Src)
			want[i] = make([]byte, len(pairs[i].Dst))
			copy(want[i], pairs[i].Src)
		}
		Copy(pairs...)
		for i, p := range pairs {
			if !bytes.Equal(p.Dst, want[i]) {
				t.Errorf("round %d: a copy of %d bytes into %d differs", round, len(p.Src), len(p.Dst))
			}
		}
	}
}

func TestStreamWritesOnlyItsBytesAtAnyAlignment(t *testing.T) {
	source := rand.NewChaCha8([32]byte{2})
	random := rand.New(source)
	src := make([]byte, 64<<10)
	_, _ = source.Read(src)
	for range 300 {
		to, from, n := random.IntN(128), random.IntN(128), random.IntN(len(src)-128)
		got, want := make([]byte, len(src)), make([]byte, len(src))
		stream(got[to:to+n], src[from:from+n])
		copy(want[to:], src[from:from+n])
		if !bytes.Equal(got, want) {
			t.Fatalf("a copy of %d bytes from offset %d to %d differs", n, from, to)
		}
	}
}
