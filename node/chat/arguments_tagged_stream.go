package chat

import "strings"

// taggedStream is how much of its arguments a taggedReader has returned in pieces.
type taggedStream struct {
	schema schemaView
	union  bool // a later argument may select the branch that types an earlier one
	done   int  // arguments
	value  *streamedValue
	// The rest waits for the end of the call: a value is malformed, or its type is still open.
	stalled bool
}

// streamedValue is the argument whose key was returned last.
type streamedValue struct {
	types   typeSet
	json    []byte // returned so far
	text    int    // bytes of a string that json covers
	literal literalParser
}

func (r *taggedReader) piece(text string) string {
	s, arguments := &r.stream, r.open[0].children
	var out []byte
	for ; s.done < len(arguments) && !s.stalled; s.done, s.value = s.done+1, nil {
		e := arguments[s.done]
		if s.value == nil {
			out = append(appendString(append(out, "{,"[min(s.done, 1)]), e.key), ':')
			r.beginValue(e)
		}
		v := s.value
		from := len(v.json)
		if len(r.open) > 1 && r.open[1] == e {
			if len(r.open) == 2 && r.value >= 0 {
				v.grow(r.certainText(text))
			}
			return string(append(out, v.json[from:]...))
		}
		rest, ok := strings.CutPrefix(string(e.appendValue(nil, s.schema.property(e.key), r.format.notation.Item)), string(v.json))
		if s.stalled = !ok || s.union && (len(e.children) > 0 || e.types == 0 && e.mayBeLiteral()); s.stalled {
			break
		}
		out = append(out, rest...)
	}
	return string(out)
}

// mayBeLiteral reports whether some schema makes e's text anything but a string.
func (e *element) mayBeLiteral() bool {
	return e.text == "" || e.appendValue(nil, schemaView{}, "")[0] != '"'
}

func (r *taggedReader) beginValue(e *element) {
	s := &r.stream
	if s.done == 0 {
		s.schema = newSchemaView(r.tool.schema())
		s.union = s.schema.discriminated()
	}
	s.value = &streamedValue{types: e.types}
	if e.types == 0 && s.union {
		s.value.types = anyType
	} else if e.types == 0 {
		s.value.types = s.schema.property(e.key).types()
	}
}

// certainText is the beginning of the current value, without what may be padding or markup.
func (r *taggedReader) certainText(text string) string {
	n, tags, s := r.format.notation, &r.format.tags, text[r.value:]
	if literalAt(s, tags.padLeft) == more || n.Item != "" && literalAt(s, n.KeyOpen) == more {
		return ""
	}
	end := len(s) - partial(s, n.Delimiter())
	if strings.HasPrefix(text[r.at:], n.Delimiter()) { // what follows it decides
		end = r.at - r.value
	}
	s = strings.TrimPrefix(s[:end], tags.padLeft)
	held := len(tags.padRight)
	if v := literalAt(s, cdataOpen); n.CDATA && v != no {
		s, held = s[min(len(s), len(cdataOpen)):], held+len(cdataEnd)
	}
	return wholeRunes(s[:max(len(s)-held, 0)])
}

// grow converts the beginning of the value. An array or object is streamed only where a string
// is not allowed, because text that fails to parse would become one.
func (v *streamedValue) grow(text string) {
	switch start := text[skip(text, 0, blanks):]; {
	case len(text) > v.text && (v.text > 0 || onlyString(text, v.types)):
		if v.text == 0 {
			v.json = append(v.json, '"')
		}
		v.json, v.text = appendEscaped(v.json, text[v.text:]), len(text)
	case v.text == 0 && v.types&stringType == 0 && (strings.HasPrefix(start, "[") || strings.HasPrefix(start, "{")):
		v.literal.parse(text)
		v.json = append(v.json, v.literal.unsent()...)
	}
}

// onlyString reports whether every text that begins with s is a string, among these types.
func onlyString(s string, types typeSet) bool {
	if types == stringType {
		return true
	}
	s = strings.TrimLeft(s[:min(len(s), maxKeyBytes)], blanks)
	switch {
	case strings.HasPrefix(s, "["):
		return types&arrayType == 0
	case strings.HasPrefix(s, "{"):
		return types&objectType == 0
	}
	return !isBlank(strings.TrimLeft(s, wordChars))
}
