package prompt

import (
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"

	"tandem/node/engine"
)

// wordVocab makes one token of each word, so a cut inside a word adds a token.
type wordVocab struct {
	engine.Vocab
	read int
}

func (v *wordVocab) Tokenize(text string, _ bool) ([]engine.Token, error) {
	v.read += len(text)
	return make([]engine.Token, len(strings.Fields(text))), nil
}

func (*wordVocab) Size() int { return 2 }

func (*wordVocab) Piece(t engine.Token, _ bool) []byte { return []byte([]string{" of", " of the"}[t]) }

func TestOverflowScanOfLargeContext(t *testing.T) {
	const words = 400_000
	vocab, text := &wordVocab{}, strings.Repeat("lengthy ", words)
	if got := minTokens(vocab, []string{text}); got != words/2 {
		t.Errorf("at least %d tokens, though one may hold two of the %d words", got, words)
	}
	if tokens, over := estimateOverflow(vocab, 128<<10, text); !over || tokens != words || vocab.read > exactBytes {
		t.Errorf("%d tokens, %t, after tokenizing %d bytes", tokens, over, vocab.read)
	}
	if _, over := estimateOverflow(vocab, words, text); over {
		t.Error("a text that fits is refused")
	}
}

func TestOverflowScan(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		word := strings.Repeat("€", 2+rng.IntN(20)) + " "
		words := (2*exactBytes + rng.IntN(exactBytes)) / len(word)
		text := strings.Repeat(word, words)
		if _, over := estimateOverflow(&wordVocab{}, words, text); over {
			t.Fatalf("%d words of %d bytes fit exactly, but are refused", words, len(word))
		}
		vocab, limit := &wordVocab{}, 1+rng.IntN(words/10)
		read, estimate := scanOverflow(vocab, limit, text)
		if estimate < words*95/100 || estimate > words*105/100 {
			t.Errorf("%d words estimated as %d", words, estimate)
		}
		if !utf8.ValidString(text[:read]) || read <= limit*len(word) || vocab.read > 2*(limit*len(word)+chunkBytes) {
			t.Errorf("limit of %d words of %d bytes: cut at %d after reading %d", limit, len(word), read, vocab.read)
		}
	}
}
