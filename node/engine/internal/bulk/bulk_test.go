package bulk

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

func TestCopyEqualsTheBuiltIn(t *testing.T) {
	source := rand.NewChaCha8([32]byte{1})
	random := rand.New(source)
	sizes := []int{0, 1, pieceBytes - 1, pieceBytes, 2*pieceBytes + 1}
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
