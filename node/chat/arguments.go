package chat

import (
	"strings"

	"tandem/node/grammar"
)

// argumentReader reads the arguments of one call from a text that grows between calls to
// read. It resumes where it stopped, so the total time is linear.
type argumentReader interface {
	// read returns the arguments as JSON and their end in text. If the verdict is no, end
	// is where they turned out to be malformed.
	read(text string) (arguments string, end int, v verdict)
}

const (
	maxKeyBytes   = 1024
	maxValueDepth = 256
)

// jsonReader reads a JSON object.
type jsonReader struct {
	from int
	scan objectScan
}

func (r *jsonReader) read(text string) (string, int, verdict) {
	if r.scan.depth == 0 {
		r.scan.at = skip(text, r.from, blanks)
		if v := literalAt(text[r.scan.at:], "{"); v != yes {
			return "", r.from, v
		}
	}
	end := r.scan.end(text)
	if end < 0 {
		return "", 0, more
	}
	return text[r.from:end], end, yes
}

// literalReader reads keys and literals up to the bracket that closes the call.
type literalReader struct {
	notation        *grammar.Notation
	from, at, depth int
	quote           string // that ends the current string
}

func (r *literalReader) read(text string) (string, int, verdict) {
	for n := r.notation; r.at < len(text); r.at++ {
		c, quote := text[r.at], n.Quote
		if n.Python {
			if quote = `"`; c == '\'' {
				quote = "'"
			}
		}
		switch v := literalAt(text[r.at:], quote); {
		case v == more:
			return "", 0, more
		case v == yes && r.quote == "":
			r.quote, r.at = quote, r.at+len(quote)-1
		case v == yes && r.quote == quote:
			r.quote, r.at = "", r.at+len(quote)-1
		case r.quote != "":
			if c == '\\' && n.Python {
				r.at++
			}
		case strings.IndexByte("([{", c) >= 0:
			r.depth++
		case strings.IndexByte(")]}", c) >= 0:
			if r.depth--; r.depth >= 0 {
				continue
			}
			l := literalParser{rest: text[r.from : r.at+1], quote: n.Quote}
			if !l.object(strings.TrimSpace(n.Open["string"]), string(c), 0) || l.rest != "" {
				return "", r.at, no
			}
			return string(l.out), r.at, yes
		}
	}
	return "", 0, more
}
