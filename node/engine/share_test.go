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
