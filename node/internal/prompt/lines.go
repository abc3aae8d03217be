package prompt

import "time"

// lineLimits applies contract.Request.MinIndent and DecodeTime to the pieces of one choice.
type lineLimits struct {
	minIndent  int
	decodeTime time.Duration

	missing  int       // of the current line's indentation; the first line continues the prompt, and needs none
	deadline time.Time // zero before the first piece
}

// cut returns the part of a piece that is within the limits, and whether the text ends there.
// As in llama-server, an empty line has too little indentation.
func (l *lineLimits) cut(piece []byte) (_ []byte, reached bool) {
	if l.decodeTime > 0 && l.deadline.IsZero() && len(piece) > 0 {
		l.deadline = time.Now().Add(l.decodeTime)
	}
	for i, c := range piece {
		switch {
		case l.missing > 0 && (c == ' ' || c == '\t'):
			l.missing--
		case l.missing > 0:
			return piece[:i], true
		case c == '\n' && l.decodeTime > 0 && time.Now().After(l.deadline):
			return piece[:i+1], true
		case c == '\n':
			l.missing = l.minIndent
		}
	}
	return piece, false
}
