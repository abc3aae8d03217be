package cli

import (
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"

	"golang.org/x/term"

	"tandem/internal/platform/console"
)

// statusLine is a line of a terminal that is overwritten, and erased before other output.
type statusLine struct {
	out   io.Writer // nil: there is no terminal
	width int       // 0: unknown
	shown bool
}

func newStatusLine(out io.Writer) statusLine {
	f, ok := rawOutput(out).(*os.File)
	if !ok || !console.EnableANSI(f) {
		return statusLine{}
	}
	width, _, _ := term.GetSize(int(f.Fd()))
	return statusLine{out: f, width: width}
}

// show replaces the line; "" erases it.
func (l *statusLine) show(text string) {
	if l.out == nil || text == "" && !l.shown {
		return
	}
	line := []rune(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return -1
		}
		return r
	}, text))
	if l.width > 0 { // a wrapped line could not be overwritten
		line = line[:min(len(line), l.width-1)]
	}
	fmt.Fprint(l.out, "\r", string(line), lineRest)
	l.shown = text != ""
}
