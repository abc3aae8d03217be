package chat

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf16"
)

// literalParser converts a literal to JSON. It reads JSON, Python, and the notation with
// bare keys and verbatim strings between a special quote. Numbers keep their digits.
type literalParser struct {
	rest  string
	quote string // of verbatim strings; may be empty
	out   []byte
}

// take consumes whitespace, and then s if it is next.
func (l *literalParser) take(s string) (ok bool) {
	l.rest, ok = strings.CutPrefix(strings.TrimLeft(l.rest, blanks), s)
	return ok
}

func (l *literalParser) value(depth int) bool {
	item := func() bool { return l.value(depth + 1) }
	switch {
	case depth > maxValueDepth:
		return false
	case l.take("{"):
		return l.object(":", "}", depth)
	case l.take("["):
		return l.list("[]", "]", item)
	}
	if found, ok := l.string(); found {
		return ok
	}
	rest := strings.TrimLeft(l.rest, idChars+"+.")
	word := l.rest[:len(l.rest)-len(rest)]
	switch word {
	case "True", "False":
		word = strings.ToLower(word)
	case "None":
		word = "null"
	}
	l.rest, l.out = rest, append(l.out, word...)
	return json.Valid([]byte(word))
}

// list reads items up to end, and writes them between the two brackets.
func (l *literalParser) list(brackets, end string, item func() bool) bool {
	l.out = append(l.out, brackets[0])
	for n := 0; !l.take(end); n++ {
		if n > 0 {
			l.out = append(l.out, ',')
		}
		if !item() || !l.take(",") && !strings.HasPrefix(l.rest, end) {
			return false
		}
	}
	l.out = append(l.out, brackets[1])
	return true
}

func (l *literalParser) object(assign, end string, depth int) bool {
	return l.list("{}", end, func() bool {
		found, ok := l.string()
		if !found {
			n, v := keyBefore(l.rest, assign)
			key := strings.Trim(l.rest[:n], blanks)
			ok = v == yes && key != "" && !strings.ContainsAny(key, `,"{}`)
			l.rest, l.out = l.rest[n:], appendString(l.out, key)
		}
		l.out = append(l.out, ':')
		return ok && l.take(assign) && l.value(depth+1)
	})
}

// string reports whether a string begins here, and whether it is complete.
func (l *literalParser) string() (found, ok bool) {
	var text string
	switch {
	case l.quote != "" && l.take(l.quote):
		text, l.rest, ok = strings.Cut(l.rest, l.quote)
	case l.take(`"`):
		text, ok = l.escaped('"')
	case l.take("'"):
		text, ok = l.escaped('\'')
	default:
		return false, false
	}
	l.out = appendString(l.out, text)
	return true, ok
}

// escaped reads up to the closing quote. As in Python, an unknown escape keeps its backslash.
func (l *literalParser) escaped(quote byte) (string, bool) {
	var b strings.Builder
	for s := l.rest; s != ""; {
		switch {
		case s[0] == quote:
			l.rest = s[1:]
			return b.String(), true
		case s[0] == '\\' && len(s) > 1:
			var r rune
			r, s = unescape(s, quote)
			b.WriteRune(r)
		default:
			b.WriteByte(s[0])
			s = s[1:]
		}
	}
	return "", false
}

// unescape decodes the escape that s begins with.
func unescape(s string, quote byte) (r rune, rest string) {
	if s[1] == '\'' || s[1] == '"' || s[1] == '/' && quote == '"' {
		return rune(s[1]), s[2:]
	}
	if r, _, rest, err := strconv.UnquoteChar(s, 0); err == nil {
		return r, rest
	}
	if len(s) >= 12 && s[1] == 'u' && s[6:8] == `\u` {
		if pair, err := strconv.ParseUint(s[2:6]+s[8:12], 16, 32); err == nil {
			return utf16.DecodeRune(rune(pair>>16), rune(pair&0xffff)), s[12:]
		}
	}
	return '\\', s[1:]
}

// appendString appends s as a JSON string, without the HTML escapes of encoding/json.
func appendString(out []byte, s string) []byte {
	out = append(out, '"')
	s = strings.ToValidUTF8(s, "\uFFFD")
	for i := range len(s) {
		if c := s[i]; c >= ' ' && c != '"' && c != '\\' {
			out = append(out, c)
		} else if short := strings.IndexByte("\"\\\n\r\t", c); short >= 0 {
			out = append(out, '\\', `"\nrt`[short])
		} else {
			out = fmt.Appendf(out, `\u%04x`, c)
		}
	}
	return append(out, '"')
}
