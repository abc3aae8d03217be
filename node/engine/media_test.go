package engine

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestImagesMatchWholeOrNotAtAll(t *testing.T) {
	image := func(id byte) []Token {
		return (&Media{Digest: [32]byte{id}, Layout: ImageLayout{Chunks: []ImageChunk{{Rows: 4, Positions: 4}}}}).Placeholders()
	}
	a, b, text := image(1), image(2), []Token{5, 6}
	if want := []Token{-872393372, -1370668085, -1115148965, -1402210251}; !slices.Equal(a, want) {
		t.Errorf("stored block ids depend on the placeholders: %v, want %v", a, want)
	}
	held := slices.Concat(text, a, b, text)
	for name, tc := range map[string]struct {
		tokens []Token
		want   int
	}{
		"another question":     {slices.Concat(text, a, b, []Token{7}), 10},
		"another second image": {slices.Concat(text, a, a), 6},
		"a collision":          {slices.Concat(text, a[:2], b[2:]), 2},
		"a partial image":      {held[:8], 6},
	} {
		if x, y := commonPrefix(held, tc.tokens), commonPrefix(tc.tokens, held); x != tc.want || y != tc.want {
			t.Errorf("%s: %d and %d, want %d", name, x, y, tc.want)
		}
	}
}

func TestImageSteps(t *testing.T) {
	for seed := range uint64(300) {
		random, nonCausal := rand.New(rand.NewPCG(seed, 0)), seed%2 == 0
		var media []Media
		var tiles []int // of each position; 0: a token
		for range 3 {
			tiles = append(tiles, make([]int, random.IntN(9))...)
			m := Media{From: len(tiles), Layout: ImageLayout{NonCausal: nonCausal}}
			for range 1 + random.IntN(4) {
				c, id := ImageChunk{Rows: 1 + random.IntN(20)}, len(tiles)+1
				if random.IntN(2) == 0 {
					c, id = ImageChunk{Tokens: []Token{1, 2}}, 0
				}
				m.Layout.Chunks, tiles = append(m.Layout.Chunks, c), append(tiles, slices.Repeat([]int{id}, c.Len())...)
			}
			m.To = len(tiles)
			media = append(media, m)
		}
		tiles = append(tiles, 0)
		for from := range tiles {
			budget := 1 + random.IntN(len(tiles)-from)
			n := imageStep(media, from, budget)
			touched := slices.Compact(slices.DeleteFunc(slices.Clone(tiles[from:from+n]), func(id int) bool { return id == 0 }))
			last := tiles[from+n-1]
			if n < 1 || len(touched) > 1 || nonCausal && last != 0 && last == tiles[from+n] || n > budget && (!nonCausal || last != tiles[from]) {
				t.Fatalf("seed %d: %d of %d tokens at %d in %v", seed, n, budget, from, tiles)
			}
		}
	}
}
