package prompt

import (
	"slices"
	"testing"

	"tandem/node/internal/contract"
)

func TestIndentationEndsTheTextWhateverItsPieces(t *testing.T) {
	for text, want := range map[string]string{
		"a\n  b\n\t\t c\nd": "a\n  b\n\t\t c\n",
		"a\n é":             "a\n ",
		"a\n\n  b":          "a\n",
		"a\n  b\n ":         "a\n  b\n ",
	} {
		for size := 1; size <= len(text); size++ {
			a := NewTextAssembler([]string{"\n  never"}).WithLineLimits(&contract.Request{MinIndent: 2})
			got := ""
			for piece := range slices.Chunk([]byte(text), size) {
				certain, _ := a.Push(piece)
				got += certain
			}
			got += a.Flush()
			if got != want || a.Limited != (want != text) {
				t.Errorf("%q in pieces of %d: got %q, limited %v", text, size, got, a.Limited)
			}
		}
	}
}
