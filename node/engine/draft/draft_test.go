package draft

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func TestPropose(t *testing.T) {
	for name, c := range map[string]struct{ text, want []int32 }{
		"no match":        {[]int32{1, 2, 3}, nil},
		"longest match":   {[]int32{1, 2, 3, 4, 2, 5, 1, 2}, []int32{3, 4, 2, 5}},
		"latest match":    {[]int32{1, 2, 1, 3, 4, 5, 1}, []int32{3, 4, 5, 1}},
		"loop":            {[]int32{1, 2, 1}, []int32{2, 1, 2, 1}},
		"before an image": {[]int32{1, 2, -8, -7, 1}, []int32{2}},
	} {
		var l Lookup
		l.Update(c.text)
		if got := l.Propose(nil, c.text, 4); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestUpdateTracksLongestMatch(t *testing.T) {
	for seed := range uint64(50) {
		r := rand.New(rand.NewPCG(seed, 0))
		var l Lookup
		var text []int32
		for range 200 {
			for range 1 + r.IntN(3) {
				text = append(text, r.Int32N(1+int32(seed%4)))
			}
			l.Update(text)
			_, want := longestMatch(text)
			if min(l.length, matchMax) != want || !slices.Equal(text[l.next-l.length:l.next], text[len(text)-l.length:]) {
				t.Fatalf("seed %d: match of %d before %d, want one of %d", seed, l.length, l.next, want)
			}
		}
	}
}

func TestCostsRecoverFromSlowSteps(t *testing.T) {
	var c Costs
	load := Load{Streams: 1}
	drafted := func(steps int, token time.Duration) (count int) {
		for range steps {
			n, _ := c.Best(load, Max, func(n int) (float64, time.Duration) { return Yield(0.8, n), 0 })
			c.Observe(load, n, time.Second+time.Duration(n)*token)
			count += min(n, 1)
		}
		return count
	}
	if n := drafted(500, 2*time.Second); n == 0 || n > 6 {
		t.Errorf("%d unprofitable drafts, want 1 to 6", n)
	}
	if n := drafted(2000, time.Millisecond); n < 1300 {
		t.Errorf("%d of 2000 steps had drafts after they became cheap", n)
	}
}

// BenchmarkLookup is the search after a missed prediction in a context of 128k tokens.
func BenchmarkLookup(b *testing.B) {
	r := rand.New(rand.NewPCG(1, 0))
	text := make([]int32, 128<<10)
	for i := range text {
		text[i] = r.Int32N(100)
	}
	for b.Loop() {
		longestMatch(text)
	}
}
