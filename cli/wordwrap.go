package cli

import (
	"io"
	"strings"
	"unicode"
)

const (
	tabWidth = 8
	// heldMax bounds the word that is held back, so that a script without spaces still streams.
	heldMax = 32
	// firstWide is where the East Asian scripts and emoji begin, which mostly take two columns.
	firstWide = 0x2e80
)

// wordWrapper breaks streamed text between words. It leaves code blocks alone, so that they can be copied.
type wordWrapper struct {
	out    io.Writer
	width  int // 0: the text passes unchanged
	column int
	space  string // before word
	word   []rune
	inCode bool
}

func (w *wordWrapper) write(text string) {
	if w.width == 0 {
		io.WriteString(w.out, text)
		return
	}
	for _, r := range text {
		if unicode.IsSpace(r) && len(w.word) > 0 {
			w.flush()
		}
		switch {
		case r == '\n':
			io.WriteString(w.out, "\n")
			w.space = ""
			w.column = 0
		case unicode.IsSpace(r):
			w.space += string(r)
		default:
			w.word = append(w.word, r)
		}
		if r >= firstWide || len(w.space)+len(w.word) >= heldMax {
			w.flush()
		}
	}
}

// flush prints the word that is held back. Call it at the end of the text.
func (w *wordWrapper) flush() {
	word := string(w.word)
	if w.column == 0 && strings.HasPrefix(word, "```") {
		w.inCode = !w.inCode
	}
	text := w.space + word
	if mayBreak := w.column > 0 && w.space != "" && !w.inCode; mayBreak && w.columnAfter(text) > w.width {
		io.WriteString(w.out, "\n")
		w.column = 0
		text = word
	}
	io.WriteString(w.out, text)
	w.column = w.columnAfter(text)
	if w.column > w.width { // the terminal has wrapped it
		w.column = (w.column-1)%w.width + 1
	}
	w.space = ""
	w.word = w.word[:0]
}

func (w *wordWrapper) columnAfter(text string) int {
	column := w.column
	for _, r := range text {
		switch {
		case r == '\t':
			column += tabWidth - column%tabWidth
		case r >= firstWide:
			column += 2
		default:
			column++
		}
	}
	return column
}
