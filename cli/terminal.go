package cli

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"tandem/internal/platform/console"
	"tandem/internal/progress"
)

// safeWriter keeps text from models, upstreams and peers from controlling the terminal. All output of
// a command passes one, because a pipe often ends in a terminal too. It writes control characters as
// \u001b, which is visible and means the same within JSON. Each Write must hold whole characters.
type safeWriter struct{ raw io.Writer }

// Write implements io.Writer.
func (w safeWriter) Write(p []byte) (int, error) {
	if _, err := w.raw.Write(escapeControls(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// escapeControls leaves only tabs and line ends, and replaces invalid UTF-8.
func escapeControls(text []byte) []byte {
	out := make([]byte, 0, len(text))
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		text = text[size:]
		endsLine := r == '\n' || r == '\r' && len(text) > 0 && text[0] == '\n'
		if unicode.IsControl(r) && r != '\t' && !endsLine {
			out = fmt.Appendf(out, `\u%04x`, r)
		} else {
			out = utf8.AppendRune(out, r)
		}
	}
	return out
}

// rawOutput is the stream behind a command's output, for binary data and our own control sequences.
func rawOutput(w io.Writer) io.Writer {
	if safe, ok := w.(safeWriter); ok {
		return safe.raw
	}
	return w
}

// screenBuffer collects output for a terminal of a width.
type screenBuffer struct {
	bytes.Buffer
	width int
}

// terminalWidth is the number of columns of a command's output; 0 if that is no terminal.
func terminalWidth(w io.Writer) int {
	if screen, ok := w.(*screenBuffer); ok {
		return screen.width
	}
	if f, ok := rawOutput(w).(*os.File); ok && console.EnableANSI(f) {
		return progress.Width(f)
	}
	return 0
}

// unbreakable splits a text at its spaces, except within a `command` that fits a line.
func unbreakable(text string, width int) (parts []string) {
	words := strings.Split(text, " ")
	for i := 0; i < len(words); i++ {
		part := words[i]
		if strings.Count(part, "`") == 1 {
			length := 1 + slices.IndexFunc(words[i+1:], func(word string) bool { return strings.Contains(word, "`") })
			if whole := strings.Join(words[i:i+length+1], " "); len(whole) <= width {
				part = whole
				i += length
			}
		}
		parts = append(parts, part)
	}
	return parts
}

// wrapLines wraps each line of a text below its own indent. A width of 0 leaves it as it is.
func wrapLines(text string, width int) string {
	if width == 0 {
		return text
	}
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString(hanging(indentOf(line), line, width))
	}
	return b.String()
}

// hanging wraps a text after a label, and indents its other lines as far. It breaks no word, so that
// a key or an address can be copied.
func hanging(label, text string, width int) string {
	var b strings.Builder
	indent := utf8.RuneCountInString(label)
	row, empty := label, true
	for _, word := range unbreakable(strings.TrimSpace(text), width-indent) {
		switch {
		case empty:
			row += word
		case utf8.RuneCountInString(row+" "+word) <= width:
			row += " " + word
		default:
			b.WriteString(strings.TrimRight(row, " ") + "\n")
			row = strings.Repeat(" ", indent) + word
		}
		empty = empty && word == "" || strings.TrimSpace(row) == ""
	}
	return b.String() + row + "\n"
}
