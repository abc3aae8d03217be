package block_test

import (
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"tandem/kvstore/block"
)

func TestStateMustBeFinite(t *testing.T) {
	for value, valid := range map[float64]bool{-math.MaxFloat32: true, 1e-44: true, math.Inf(-1): false, math.NaN(): false} {
		for at := range 5 {
			payload := make([]byte, 20)
			binary.LittleEndian.PutUint32(payload[4*at:], math.Float32bits(float32(value)))
			h := block.Header{ID: block.ID{1}, Count: 1, Tokens: []block.Token{block.StateToken}, PayloadBytes: len(payload)}
			h.Digest = h.Sum(payload)
			if err := h.Check(block.StateShape(len(payload)), payload); (err == nil) != valid {
				t.Errorf("%v at %d: %v", value, at, err)
			}
		}
	}
}

func TestPlaceholdersAreStoredAsValidTokens(t *testing.T) {
	key, tokens := block.Key{1}, []block.Token{7, math.MinInt32, -1}
	h := block.Header{ID: key.Next(block.ID{}, tokens), Count: 3, Tokens: block.StoredTokens(tokens), PayloadBytes: 6}
	if !slices.Equal(h.Tokens, []block.Token{7, 1 << 30, math.MaxInt32}) || h.Validate() != nil || key.Verify(h) != nil {
		t.Errorf("tokens %v: %v, %v", h.Tokens, h.Validate(), key.Verify(h))
	}
}

func TestLatestCheckpointIsComplete(t *testing.T) {
	c := block.Checkpoints{Key: block.Key{1}, Tokens: make([]block.Token, 100), BlockTokens: 8, StateBytes: 3 << 20}
	c.Blocks = c.Key.Chain(block.ID{1}, c.Tokens, 8)
	held := slices.Concat(c.Suffix(16), c.Suffix(43), slices.Delete(c.Suffix(64), 1, 2), c.Suffix(80))
	for _, q := range []struct{ run, most, want int }{{12, 99, 80}, {12, 79, 16}, {9, 99, 16}, {5, 99, 43}, {6, 99, 43}, {5, 42, 16}, {1, 99, 0}, {0, 99, 0}} {
		if got := c.Latest(q.run, q.most, func(id block.ID) bool { return slices.Contains(held, id) }); got != q.want {
			t.Errorf("%+v: got %d", q, got)
		}
	}
}

func TestWholeStateIsHeldOnlyWithItsLastPart(t *testing.T) {
	c := block.Checkpoints{Key: block.Key{1}, Tokens: make([]block.Token, 100), BlockTokens: 8, StateBytes: 4, Whole: true}
	c.Blocks = c.Key.Chain(block.ID{1}, c.Tokens, 8)
	for bytes, count := range map[int]int{1: 1, block.RowBytesMax: 1, block.RowBytesMax + 1: 2, 5 * block.RowBytesMax: 5} {
		parts := c.WholeParts(43, bytes)
		all := c.WithShortBlock(43, parts)
		for lost := range len(all) + 1 {
			held := c.HeldParts(43, func(id block.ID) bool { return slices.Contains(all, id) && slices.Index(all, id) != lost })
			if len(parts) != count || slices.Equal(held, parts) != (lost == len(all)) || held != nil && lost < len(all) {
				t.Errorf("%d bytes in %d parts, without block %d: %d are held", bytes, len(parts), lost, len(held))
			}
		}
	}
}
