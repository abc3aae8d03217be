package chat

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"tandem/node/grammar"
)

// pattern is markup that a template writes, split into atoms: tags, words, single characters
// and holes. One pattern yields the parser's matcher, the grammar and the trigger.
type pattern []string

// Holes stand for what differs between calls.
const (
	holeName     = "\x01"
	holeID       = "\x02"
	holeIndex    = "\x03"
	holeIDMember = "\x04" // idMember, or nothing
	holeKey      = "\x05" // only during derivation
	holes        = holeName + holeID + holeIndex + holeIDMember + holeKey
)

// maxRun bounds an id, and the whitespace between atoms, so that a match takes constant time.
const maxRun = 64

var (
	atomPattern = regexp.MustCompile(`(?s)<[^<>\x01-\x04\n]+>|\[/?[A-Z_]{3,}\]|<[^<>\s\x01-\x05"=\[\]]*|\w+|.`)
	idMember    = atoms(`, "id": "` + holeID + `"`)
)

func atoms(s string) pattern { return atomPattern.FindAllString(s, -1) }

// trimmedAtoms is atoms without the surrounding whitespace.
func trimmedAtoms(s string) pattern { return atoms(strings.Trim(s, blanks)) }

func (p pattern) String() string { return strings.Join(p, "") }

func isBlank(atom string) bool { return strings.Trim(atom, blanks) == "" }

func isTag(atom string) bool {
	return len(atom) > 2 && (strings.HasSuffix(atom, ">") || strings.HasSuffix(atom, "]"))
}

func commonPrefix(a, b string) string {
	p, q, n := atoms(a), atoms(b), 0
	for n < min(len(p), len(q)) && p[n] == q[n] {
		n++
	}
	return p[:n].String()
}

func commonSuffix(a, b string) string {
	p, q, n := atoms(a), atoms(b), 0
	for n < min(len(p), len(q)) && p[len(p)-1-n] == q[len(q)-1-n] {
		n++
	}
	return p[len(p)-n:].String()
}

// skip returns the end of the run of chars at s[at:], up to maxRun of them.
func skip(s string, at int, chars string) int {
	run := s[at:min(len(s), at+maxRun)]
	return at + len(run) - len(strings.TrimLeft(run, chars))
}

const (
	digitChars = "0123456789"
	idChars    = digitChars + "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_-"
)

// match looks for p at the start of s, ignoring whitespace between atoms. Whatever the
// verdict, n is the end of the atoms that matched. With last, the verdict is never more.
func (p pattern) match(s string, names []string, last bool) match {
	n := 0
	for i, atom := range p {
		if isBlank(atom) {
			continue
		}
		at := skip(s, n, blanks)
		v, end := literalAt(s[at:], atom), at+len(atom)
		switch atom {
		case holeName:
			m := p[i+1:].afterName(s[at:], names, last)
			m.n += at
			return m
		case holeIDMember:
			m := idMember.match(s[n:], nil, last)
			if m.verdict == no {
				continue
			}
			v, end = m.verdict, n+m.n
		case holeID, holeIndex:
			if v, end = yes, skip(s, at, idChars); end == len(s) {
				v = more
			}
		}
		if v == more && last {
			v = no
		}
		if v != yes {
			return match{verdict: v, n: n}
		}
		n = end
	}
	return match{verdict: yes, n: n}
}

// afterName looks for the longest name that p follows. Further holes must repeat that name.
func (p pattern) afterName(s string, names []string, last bool) (found match) {
	for i, name := range names {
		m := match{verdict: literalAt(s, name)}
		if m.verdict == yes {
			m = p.match(s[len(name):], names[i:i+1], last)
		}
		if m.verdict == more && !last {
			return match{verdict: more}
		}
		if m.verdict == yes && len(name) > len(found.name) {
			found = match{verdict: yes, n: len(name) + m.n, name: name}
		}
	}
	return found
}

// gbnf is p as a grammar expression. Line breaks and the spaces of JSON are flexible.
func (p pattern) gbnf(b *grammar.Builder, name string) string {
	var parts []string
	text := ""
	add := func(expr string) {
		if text != "" {
			parts = append(parts, b.Literal(text))
		}
		parts, text = append(parts, expr), ""
	}
	for i := 0; i < len(p); i++ {
		run := 0 // whitespace after this atom
		for i+run+1 < len(p) && isBlank(p[i+run+1]) {
			run++
		}
		switch atom := p[i]; {
		case atom == holeName:
			text += name
		case atom == holeID:
			add(fmt.Sprintf(`[a-zA-Z0-9_\x2D]{1,%d}`, maxRun-1))
		case atom == holeIndex:
			add("[0-9]{1,6}")
		case atom == holeIDMember:
			add("(" + idMember.gbnf(b, "") + ")?")
		case atom == "\n", atom == ",", atom == ":" && i > 0 && p[i-1] == `"`:
			text += strings.TrimSpace(atom)
			add(fmt.Sprintf(`[ \t\n]{0,%d}`, min(run+3, maxRun/2)))
			i += run
		default:
			text += atom
		}
	}
	add("")
	return strings.Join(parts, " ")
}

// regexp is p as a regular expression that takes any name.
func (p pattern) regexp() string {
	var b strings.Builder
	for _, atom := range p {
		switch {
		case atom == holeIDMember:
			b.WriteString("(?:" + idMember.regexp() + ")?")
		case strings.Contains(holes, atom):
			b.WriteString(`[^\s<>"]+`)
		case isBlank(atom), atom == ",", atom == ":":
			b.WriteString(strings.TrimSpace(atom) + `\s*`)
		default:
			b.WriteString(regexp.QuoteMeta(atom))
		}
	}
	return b.String()
}

// anyPrefix is a grammar expression for p, cut after any atom.
func (p pattern) anyPrefix(b *grammar.Builder) string {
	expr := ""
	for _, atom := range slices.Backward(p) {
		if !isBlank(atom) {
			expr = fmt.Sprintf(`([ \n]{0,2} %s %s)?`, b.Literal(atom), expr)
		}
	}
	return expr
}
