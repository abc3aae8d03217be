package chat

import (
	"slices"
	"strings"

	"tandem/node/grammar"
)

const (
	cdataOpen = "<![CDATA["
	cdataEnd  = "]]>"
)

// argumentTags are the patterns of a tagged notation.
type argumentTags struct {
	firstKey, nextKey pattern
	keyEnd            string
	opens             []pattern // between key and value; the first is for strings
	padLeft, padRight string    // whitespace around a value that is not part of it
}

func newArgumentTags(n *grammar.Notation) argumentTags {
	open := n.Open["string"]
	tags := argumentTags{
		firstKey: atoms(n.KeyOpen), nextKey: atoms(n.Separator + n.KeyOpen), keyEnd: trimmedAtoms(n.Open["number"])[0],
		padLeft:  open[len(strings.TrimRight(open, blanks)):],
		padRight: strings.TrimSuffix(n.Close, strings.TrimLeft(n.Close, blanks)),
	}
	for _, name := range jsonTypes {
		tags.opens = append(tags.opens, atoms(n.Open[name]))
	}
	tags.opens = slices.CompactFunc(tags.opens, slices.Equal)
	return tags
}

// element is a tagged value: text, or nested elements.
type element struct {
	key, text string
	types     typeSet // that its tag declares; 0: none
	children  []*element
}

// taggedReader reads arguments whose values stand verbatim between tags.
type taggedReader struct {
	format *derivedFormat
	tool   Tool
	at     int
	open   []*element // the arguments, and the elements in them that have not ended
	value  int        // where the innermost element's text begins; -1: between elements
	stream taggedStream
}

func (r *taggedReader) read(text string) (string, int, verdict) {
	for {
		var v verdict
		switch {
		case r.value >= 0:
			v = r.inValue(text)
		case len(r.open) > 1:
			if v = r.endElement(text); v == no {
				v = r.beginElement(text)
			}
		default:
			if v = r.format.tail.match(text[r.at:], []string{r.tool.Name}, false).verdict; v == yes {
				return r.arguments(), r.at, yes
			} else if v == no {
				v = r.beginElement(text)
			}
		}
		if v != yes {
			return "", r.at, v
		}
	}
}

// readUnclosed is read for a response that the model ended within the tail. The tail's first
// closing tag shows that no argument is missing.
func (r *taggedReader) readUnclosed(text string) (string, int, verdict) {
	rest := text[r.at:]
	n := r.format.tail.match(rest, []string{r.tool.Name}, true).n
	if closed := len(r.open) == 1 && strings.Contains(rest[:n], "</") && isBlank(rest[n:]); !closed {
		return "", r.at, more
	}
	return r.arguments(), r.at, yes
}

func (r *taggedReader) arguments() string {
	return string(r.open[0].appendObject(nil, newSchemaView(r.tool.schema()), r.format.notation.Item))
}

// keyBefore returns the length of the key that s begins with and that end follows.
func keyBefore(s, end string) (int, verdict) {
	if i := strings.Index(s[:min(len(s), maxKeyBytes)], end); i >= 0 {
		return i, yes
	}
	if len(s) < maxKeyBytes {
		return 0, more
	}
	return 0, no
}

func (r *taggedReader) beginElement(text string) verdict {
	tags, parent := &r.format.tags, r.open[len(r.open)-1]
	opener := tags.firstKey
	if len(parent.children) > 0 {
		opener = tags.nextKey
	}
	m := opener.match(text[r.at:], nil, false)
	if m.verdict != yes {
		return m.verdict
	}
	at := r.at + m.n
	n, v := keyBefore(text[at:], tags.keyEnd)
	if v != yes {
		return v
	}
	for i, open := range tags.opens {
		if m = open.match(text[at+n:], nil, false); m.verdict == more {
			return more
		}
		if m.verdict == no || len(r.open) > maxValueDepth {
			continue
		}
		e := &element{key: strings.Trim(text[at:at+n], blanks)}
		if i > 0 {
			e.types = anyType &^ stringType
		} else if len(tags.opens) > 1 {
			e.types = stringType
		}
		parent.children, r.open = append(parent.children, e), append(r.open, e)
		r.at = at + n + m.n
		r.value = r.at
		return yes
	}
	return no
}

func (r *taggedReader) inValue(text string) verdict {
	n, tags := r.format.notation, &r.format.tags
	if n.Item != "" && r.at == r.value {
		if v := literalAt(text[r.at:], n.KeyOpen); v != no {
			if v == yes {
				r.value = -1
			}
			return v
		}
	}
	delimiter := n.Delimiter()
	i := strings.Index(text[r.at:], delimiter)
	if i < 0 {
		r.at = max(r.at, len(text)-len(delimiter))
		return more
	}
	r.at += i
	switch r.endsValue(text) {
	case more:
		return more
	case no:
		r.at += len(delimiter)
		return yes
	}
	value := strings.TrimSuffix(strings.TrimPrefix(text[r.value:r.at], tags.padLeft), tags.padRight)
	if n.CDATA && strings.HasPrefix(value, cdataOpen) && strings.HasSuffix(value, cdataEnd) {
		value = value[len(cdataOpen) : len(value)-len(cdataEnd)]
	}
	r.open[len(r.open)-1].text, r.value = value, -1
	return yes
}

// endsValue reports whether the delimiter at r.at ends the value: as part of the template's whole
// closer, or because the next argument or the end of the call follows it.
func (r *taggedReader) endsValue(text string) verdict {
	f := r.format
	delimiter := f.notation.Delimiter()
	before, after, _ := strings.Cut(f.notation.Closer(), delimiter)
	rest, whole := text[r.at+len(delimiter):], no
	if strings.HasSuffix(text[r.value:r.at], before) {
		whole = literalAt(rest, after)
	}
	return best(whole, f.tags.nextKey.match(rest, nil, false).verdict, f.tail.match(rest, []string{r.tool.Name}, false).verdict)
}

func (r *taggedReader) endElement(text string) verdict {
	notation := r.format.notation
	m := pattern{notation.Delimiter()}.match(text[r.at:], nil, false)
	if m.verdict != yes {
		return m.verdict
	}
	n, v := keyBefore(text[r.at+m.n:], notation.EndTag)
	if v == yes {
		r.at += m.n + n + len(notation.EndTag)
		r.open = r.open[:len(r.open)-1]
	}
	return v
}

// appendObject appends e's children as a JSON object. item is Notation.Item.
func (e *element) appendObject(out []byte, schema schemaView, item string) []byte {
	out = append(out, '{')
	schema = schema.narrow(e.children)
	for i, child := range e.children {
		if i > 0 {
			out = append(out, ',')
		}
		out = child.appendValue(append(appendString(out, child.key), ':'), schema.property(child.key), item)
	}
	return append(out, '}')
}

// appendValue appends e as JSON. Unless the tag has a type, the schema decides whether 7 is
// a number or a string. Text that is no literal of an allowed type is a string.
func (e *element) appendValue(out []byte, schema schemaView, item string) []byte {
	types := e.types
	if types == 0 {
		types = schema.types()
	}
	if len(e.children) > 0 || item != "" && e.text == "" && types&stringType == 0 {
		if types&arrayType == 0 || slices.ContainsFunc(e.children, func(c *element) bool { return c.key != item }) {
			return e.appendObject(out, schema, item)
		}
		out = append(out, '[')
		for i, child := range e.children {
			if i > 0 {
				out = append(out, ',')
			}
			out = child.appendValue(out, schema.item(i), item)
		}
		return append(out, ']')
	}
	if types != stringType {
		var l literalParser
		if text := e.text + " "; l.parse(text) == yes && isBlank(text[l.at:]) && typeOfJSON(l.out)&types&^stringType != 0 {
			return append(out, l.out...)
		}
	}
	return appendString(out, e.text)
}
