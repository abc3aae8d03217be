package engine

import (
	"slices"
	"testing"
)

func TestPromptsTakeTurnsAtChunkMin(t *testing.T) {
	for least, want := range map[int][]int{0: {64, 64, 64, 64}, 128: {128, 128}} {
		e := &Engine{info: Info{ChunkMin: least}}
		for range 4 {
			e.running = append(e.running, &Sequence{tokens: make([]Token, 1000), prompt: 1000, entry: &entry{}})
		}
		served := map[*Sequence]int{}
		for range 2 {
			e.work = nil
			e.share(4, 256)
			var chunks []int
			for _, w := range e.work {
				chunks, served[w.s] = append(chunks, w.n), served[w.s]+w.n
			}
			if !slices.Equal(chunks, want) {
				t.Errorf("ChunkMin %d: chunks %v, want %v", least, chunks, want)
			}
		}
		for i, s := range e.running {
			if served[s] != 128 {
				t.Errorf("ChunkMin %d: prompt %d got %d tokens in two steps, want 128", least, i, served[s])
			}
		}
	}
}

func TestRemnantOfTheBudgetStartsNoLongerPrompt(t *testing.T) {
	e := &Engine{info: Info{ChunkMin: 128}}
	for _, n := range []int{120, 1000, 5, 125} {
		e.running = append(e.running, &Sequence{tokens: make([]Token, n), prompt: n, entry: &entry{}})
	}
	e.share(4, 128)
	var chunks []int
	for _, w := range e.work {
		chunks = append(chunks, w.n)
	}
	if want := []int{120, 5}; !slices.Equal(chunks, want) {
		t.Errorf("chunks %v, want %v", chunks, want)
	}
}
