// Package gbnfparse parses GBNF, the grammar notation of llama.cpp, into a syntax tree.
// Package grammar analyzes the tree and package gbnf compiles it into a matcher; they also
// resolve its references.
package gbnfparse

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// Options set the limits and the dialect.
type Options struct {
	MaxBytes  int
	MaxDepth  int // of nested groups, and of repetitions of one item
	MaxRepeat int // m and n of {m,n}
	// Strict refuses what goes beyond llama.cpp's dialect: underscores in names, a line that
	// starts with "|", the escapes \- and \^, the class [^], and NUL.
	Strict bool
}

// Rule is one definition. At, here and in nodes, is a byte offset in the source.
type Rule struct {
	Name string
	At   int
	Body Group
}

// Node is a Literal, Class, Ref, Group or Repeat.
type Node any

type (
	// Literal is a text.
	Literal string
	// Class is one character. Its spans are sorted and disjoint.
	Class []Span
	// Span is a range of code points, both ends included.
	Span struct{ Lo, Hi rune }
	// Ref names a rule, which may be undefined.
	Ref struct {
		Name string
		At   int
	}
	// Group matches one of its sequences, of which there is at least one.
	Group struct {
		Alternatives [][]Node
		At           int
	}
	// Repeat matches Of between Min and Max times; a Max of -1 is unbounded.
	Repeat struct {
		Of       Node
		Min, Max int
		At       int
	}
)

// Error is a syntax error.
type Error struct {
	At     int    // where the faulty construct starts; -1: the source as a whole
	Stop   int    // where the parser stopped
	Rule   string // that was being read, if any
	Reason string
}

type parser struct {
	Options
	src     string
	pos     int
	depth   int
	current string // name of the rule that is being read
	defined map[string]bool
}

// fail stops the parser; Parse recovers.
func (p *parser) fail(at int, format string, args ...any) {
	panic(&Error{At: at, Stop: min(p.pos, len(p.src)), Rule: p.current, Reason: fmt.Sprintf(format, args...)})
}

// Parse returns the rules of src in the order of their definitions.
func Parse(src string, o Options) (rules []Rule, fault *Error) {
	defer func() {
		if r := recover(); r != nil {
			e, ok := r.(*Error)
			if !ok {
				panic(r)
			}
			rules, fault = nil, e
		}
	}()
	p := &parser{Options: o, src: src, defined: map[string]bool{}}
	switch {
	case len(src) > o.MaxBytes:
		p.fail(-1, "it has %d bytes, at most %d are allowed", len(src), o.MaxBytes)
	case !utf8.ValidString(src):
		p.fail(-1, "it is not valid UTF-8")
	case o.Strict && strings.IndexByte(src, 0) >= 0:
		p.fail(-1, "it has a NUL character")
	}
	for p.space(true); p.pos < len(p.src); p.space(true) {
		rules = append(rules, p.rule())
	}
	return rules, nil
}

// rest quotes the start of what has not been read, for messages.
func (p *parser) rest() string {
	line, _, _ := strings.Cut(p.src[p.pos:], "\n")
	return fmt.Sprintf("%.60q", line)
}

func (p *parser) peek() byte {
	if p.pos < len(p.src) {
		return p.src[p.pos]
	}
	return 0
}

// space skips blanks and comments, and line ends if they mean nothing here.
func (p *parser) space(lines bool) {
	for p.pos < len(p.src) {
		switch c := p.src[p.pos]; {
		case c == ' ' || c == '\t':
			p.pos++
		case c == '#':
			end := strings.IndexAny(p.src[p.pos:], "\r\n")
			if end < 0 {
				end = len(p.src) - p.pos
			}
			p.pos += end
		case lines && (c == '\r' || c == '\n'):
			p.pos++
		default:
			return
		}
	}
}

func (p *parser) isWord(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || isDigit(c) || c == '-' || c == '_' && !p.Strict
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

func (p *parser) name() string {
	start := p.pos
	for p.isWord(p.peek()) {
		p.pos++
	}
	if p.pos == start {
		p.fail(start, "a rule name is expected, not %s; allowed: letters, digits and -", p.rest())
	}
	return p.src[start:p.pos]
}

// rule reads: name ::= alternatives, up to the end of the line.
func (p *parser) rule() Rule {
	at := p.pos
	p.current = ""
	name := p.name()
	if p.current = name; p.defined[name] {
		p.fail(at, "rule %.60s is defined twice", name)
	}
	p.defined[name] = true
	p.space(false)
	if !strings.HasPrefix(p.src[p.pos:], "::=") {
		p.fail(p.pos, "::= is expected, not %s", p.rest())
	}
	p.pos += len("::=")
	p.space(true)
	body := p.alternatives(false)
	if c := p.peek(); p.pos < len(p.src) && c != '\r' && c != '\n' {
		p.fail(p.pos, "unexpected %q; the end of the line is expected", c)
	}
	return Rule{Name: name, At: at, Body: body}
}

func (p *parser) alternatives(nested bool) Group {
	g := Group{At: p.pos}
	for {
		g.Alternatives = append(g.Alternatives, p.sequence(nested))
		if !p.bar(nested) {
			return g
		}
		p.space(true)
	}
}

// bar skips a "|", which may also begin the next line.
func (p *parser) bar(nested bool) bool {
	start := p.pos
	if !nested && !p.Strict {
		p.space(true)
	}
	if p.peek() == '|' {
		p.pos++
		return true
	}
	p.pos = start
	return false
}

func (p *parser) sequence(nested bool) []Node {
	var items []Node
	for p.pos < len(p.src) {
		item, ok := p.item()
		if !ok {
			break
		}
		p.space(nested)
		items = append(items, p.repeats(item, nested))
	}
	return items
}

// item reads one symbol without its repetition; not ok means that none begins
// here.
func (p *parser) item() (Node, bool) {
	at := p.pos
	switch c := p.peek(); {
	case c == '"':
		return p.literal(), true
	case c == '[':
		return p.class(), true
	case c == '.':
		p.pos++
		return invert(nil), true
	case c == '(':
		return p.group(), true
	case p.isWord(c):
		return Ref{p.name(), at}, true
	case c == '<' || c == '!':
		p.fail(at, "tokens in a grammar are not supported")
	case c == '*' || c == '+' || c == '?' || c == '{':
		p.fail(at, "nothing to repeat before %q", c)
	}
	return nil, false
}

func (p *parser) group() Node {
	at := p.pos
	if p.depth++; p.depth > p.MaxDepth {
		p.fail(at, "more than %d parentheses within each other; do not nest more than %[1]d groups", p.MaxDepth)
	}
	p.pos++
	p.space(true)
	n := p.alternatives(true)
	if p.peek() != ')' {
		p.fail(at, "this parenthesis is not closed")
	}
	p.pos++
	p.depth--
	return n
}

// repeats wraps item in the repetitions that follow it.
func (p *parser) repeats(item Node, nested bool) Node {
	for n := 0; ; n++ {
		r := Repeat{Of: item, Max: -1, At: p.pos}
		switch p.peek() {
		case '*':
			p.pos++
		case '+':
			p.pos++
			r.Min = 1
		case '?':
			p.pos++
			r.Max = 1
		case '{':
			r.Min, r.Max = p.bounds(nested || !p.Strict)
		default:
			return item
		}
		if n == p.MaxDepth {
			p.fail(p.pos, "more than %d repetitions of one symbol", p.MaxDepth)
		}
		p.space(nested)
		item = r
	}
}

// bounds reads {m}, {m,} or {m,n}.
func (p *parser) bounds(lines bool) (lo, hi int) {
	at := p.pos
	p.pos++
	p.space(lines)
	lo = p.number()
	hi = lo
	p.space(lines)
	if p.peek() == ',' {
		p.pos++
		p.space(lines)
		hi = -1
		if isDigit(p.peek()) {
			hi = p.number()
		}
		p.space(lines)
	}
	if p.peek() != '}' {
		p.fail(p.pos, "} is expected, not %s", p.rest())
	}
	p.pos++
	if hi >= 0 && hi < lo {
		p.fail(at, "the repetition {%d,%d} ends before it begins", lo, hi)
	}
	return lo, hi
}

func (p *parser) number() int {
	at, v := p.pos, 0
	for isDigit(p.peek()) {
		v = v*10 + int(p.peek()-'0')
		if v > p.MaxRepeat {
			p.fail(at, "at most %d repetitions are allowed", p.MaxRepeat)
		}
		p.pos++
	}
	if p.pos == at {
		p.fail(at, "a number is expected, not %s", p.rest())
	}
	return v
}

func (p *parser) literal() Node {
	at := p.pos
	p.pos++
	var b []byte
	for p.peek() != '"' {
		b = utf8.AppendRune(b, p.char(at, "string"))
	}
	p.pos++
	return Literal(b)
}

func (p *parser) class() Node {
	at := p.pos
	p.pos++
	inverted := p.peek() == '^'
	if inverted {
		p.pos++
	}
	var spans []Span
	for p.peek() != ']' {
		lo := p.char(at, "class")
		hi := lo
		if p.peek() == '-' && p.pos+1 < len(p.src) && p.src[p.pos+1] != ']' {
			p.pos++
			hi = p.char(at, "class")
		}
		if hi < lo {
			p.fail(at, "a range in this class ends before it begins")
		}
		spans = append(spans, Span{lo, hi})
	}
	p.pos++
	if len(spans) == 0 && (!inverted || p.Strict) {
		p.fail(at, "the class is empty")
	}
	if inverted {
		return invert(spans)
	}
	return normal(spans)
}

// char reads one character, perhaps escaped, of the thing that began at.
func (p *parser) char(at int, thing string) rune {
	if p.pos >= len(p.src) {
		p.fail(at, "this %s is not closed", thing)
	}
	if p.src[p.pos] != '\\' {
		r, n := utf8.DecodeRuneInString(p.src[p.pos:])
		p.pos += n
		return r
	}
	start := p.pos
	p.pos++
	c := p.peek()
	p.pos++
	switch c {
	case 't':
		return '\t'
	case 'r':
		return '\r'
	case 'n':
		return '\n'
	case '\\', '"', '[', ']':
		return rune(c)
	case '-', '^':
		if !p.Strict {
			return rune(c)
		}
	case 'x':
		return p.hex(start, 2)
	case 'u':
		return p.hex(start, 4)
	case 'U':
		return p.hex(start, 8)
	}
	p.fail(start, `unknown escape \%c; allowed: \t \r \n \\ \" \[ \] \xHH \uHHHH \UHHHHHHHH`, c)
	return 0
}

func (p *parser) hex(at, digits int) rune {
	v := rune(0)
	for range digits {
		c := p.peek()
		switch {
		case isDigit(c):
			v = v<<4 | rune(c-'0')
		case c|0x20 >= 'a' && c|0x20 <= 'f':
			v = v<<4 | rune(c|0x20-'a'+10)
		default:
			p.fail(at, "the escape needs %d hexadecimal digits", digits)
		}
		p.pos++
	}
	if !utf8.ValidRune(v) || v == 0 && p.Strict {
		p.fail(at, "U+%04X is not a Unicode character that a text can have", uint32(v))
	}
	return v
}

// normal sorts spans and joins those that touch.
func normal(spans []Span) Class {
	spans = slices.Clone(spans)
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.Lo, b.Lo) })
	var out Class
	for _, s := range spans {
		if n := len(out); n > 0 && s.Lo <= out[n-1].Hi+1 {
			out[n-1].Hi = max(out[n-1].Hi, s.Hi)
			continue
		}
		out = append(out, s)
	}
	return out
}

// invert is every character but NUL that is not in spans.
func invert(spans []Span) Class {
	var out Class
	next := rune(1)
	for _, s := range normal(spans) {
		if s.Lo > next {
			out = append(out, Span{next, s.Lo - 1})
		}
		next = max(next, s.Hi+1)
	}
	if next <= utf8.MaxRune {
		out = append(out, Span{next, utf8.MaxRune})
	}
	return out
}
