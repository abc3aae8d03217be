package cli

import (
	"fmt"
	"io"
	"unicode"
	"unicode/utf8"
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
