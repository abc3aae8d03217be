package grammar

import (
	"fmt"
	"strings"
)

// Notation describes tool arguments that are not written as a JSON object. Each argument is
//
//	KeyOpen name Open[type] value Close
//
// With a Close, the notation is tagged, and strings are written verbatim. Without one, values
// are literals, and strings are quoted.
type Notation struct {
	KeyOpen   string
	Open      map[string]string // by type: null, boolean, number, string, array, object
	Close     string
	Separator string // between arguments
	Tail      string // after the last argument

	EndTag string // if not empty, Close is followed by the name again, and then by this
	Item   string // if not empty, nested values are tagged too, and array elements have this name
	CDATA  bool   // a string may be wrapped in a CDATA section

	Quote  string // if not empty, it encloses verbatim strings, and nested keys are not quoted
	Python bool   // values may be Python literals
}

// Delimiter is the tag or quote that ends a verbatim string.
func (n *Notation) Delimiter() string {
	if n.Close == "" {
		return n.Quote
	}
	return strings.TrimSpace(n.Close)
}

// Closer is the Delimiter with the whitespace that the template always writes around it. If there
// is any, a string may contain the bare Delimiter, except before the next argument or the Tail.
func (n *Notation) Closer() string {
	nested := n.EndTag != "" || n.Item != ""
	if n.Close == "" || nested || strings.TrimSpace(n.Tail) == "" {
		return n.Delimiter()
	}
	if strings.HasPrefix(n.Separator+n.KeyOpen, "\n") && strings.HasPrefix(n.Tail, "\n") {
		return n.Close + "\n"
	}
	return n.Close
}

// padded reports whether a string may contain the bare Delimiter.
func (n *Notation) padded() bool { return n.Closer() != n.Delimiter() }

// position is where a value stands in a Notation.
type position uint8

const (
	inJSON      position = iota // plain JSON
	inArguments                 // the list of arguments itself
	inArgument                  // the value of an argument
	inLiteral                   // nested in a literal that is not JSON
)

// inner is the position of the current value's members.
func (c *compiler) inner() position {
	switch n := c.notation; {
	case c.position == inJSON:
		return inJSON
	case c.position == inArguments || n.Item != "":
		return inArgument
	case n.Python || n.Quote != "":
		return inLiteral
	}
	return inJSON
}

// syntax is the punctuation of an object or array.
type syntax struct {
	open, end, blank, comma, gap, keyOpen string // GBNF expressions
	quote, keyEnd                         string // texts: around a name, and after it
}

// literal is quote, except that an empty text yields nothing.
func literal(text string) string {
	if text == "" {
		return ""
	}
	return quote(text)
}

// optionalBreak is literal, except that a leading line break may be left out.
func optionalBreak(text string) string {
	if rest, ok := strings.CutPrefix(text, "\n"); ok {
		return join(`"\n"?`, literal(rest))
	}
	return literal(text)
}

func (x syntax) wrap(members string) string {
	if expr := join(x.open, x.blank, members, x.end); expr != "" {
		return expr
	}
	return `""`
}

// key is a name from its first character on.
func (x syntax) key(name string) string {
	if x.quote != "" {
		quoted := appendQuoted(nil, name)
		name = string(quoted[1 : len(quoted)-1])
	}
	if x.quote == "'" {
		name = strings.ReplaceAll(name, "'", `\'`)
	}
	return name + x.keyEnd
}

// syntaxes lists how a container with the given JSON brackets may be written here.
func (c *compiler) syntaxes(open, end string) []syntax {
	n := c.notation
	if c.inner() == inArgument {
		x := syntax{keyOpen: literal(n.KeyOpen), comma: literal(n.Separator)}
		if strings.TrimSpace(n.Separator) == "," {
			x.comma = c.comma()
		}
		if n.padded() { // without its line break, a closer would pass for a part of the string
			x.keyOpen, x.comma = optionalBreak(n.KeyOpen), optionalBreak(n.Separator)
		}
		return []syntax{x}
	}
	with := func(q string) syntax {
		return syntax{open: quote(open), end: quote(end), blank: c.blank(), comma: c.comma(), gap: c.gap(), keyOpen: literal(q), quote: q, keyEnd: q + ":"}
	}
	switch {
	case c.inner() == inJSON:
		return []syntax{with(`"`)}
	case n.Python:
		return []syntax{with(`"`), with("'")}
	}
	return []syntax{with("")}
}

// bareNameChars are the characters of an undeclared name that is not quoted.
func bareNameChars() charset { return raw().without(runes(" <>=:,'(){}[]")) }

// endTag follows a member's value where the notation repeats its name.
func (c *compiler) endTag(name string) string {
	if c.inner() != inArgument || c.notation.EndTag == "" {
		return ""
	}
	return join(name, quote(c.notation.EndTag))
}

// element is an array element with the given value.
func (c *compiler) element(rule string) string {
	if c.inner() != inArgument {
		return rule
	}
	n := c.notation
	return c.define("element", join(quote(n.KeyOpen+n.Item), rule, c.endTag(quote(n.Item))))
}

func (c *compiler) tagged() bool { return c.position == inArgument && c.notation.Close != "" }

func (c *compiler) opening(t typeSet) string {
	for name, open := range c.notation.Open {
		if named, _ := typeNamed(name); named == t {
			return open
		}
	}
	return ""
}

// enclosed adds what surrounds the value of an argument.
func (c *compiler) enclosed(s *spec, t typeSet, expr string) string {
	if c.position != inArgument {
		return expr
	}
	end := c.notation.Close
	if t == typeString && s.text.free() {
		// The padding before the tag is optional: the string itself can supply it.
		end = strings.TrimLeft(end, " \n")
	}
	return join(literal(c.opening(t)), "("+expr+")", literal(end))
}

// keywords is an expression for those of true, false and null that are listed and allowed.
func (c *compiler) keywords(s *spec, kinds ...kind) (string, error) {
	var words []string
	for _, k := range kinds {
		if v := (&value{kind: k}); !s.excluded[v.identity()] {
			for _, word := range c.written(v) {
				words = append(words, quote(word))
			}
		}
	}
	if len(words) == 0 {
		return "", impossible(s.last(), "not", "it excludes every value")
	}
	return strings.Join(words, " | "), nil
}

// constants is written, with what surrounds the value of an argument.
func (c *compiler) constants(v *value) []string {
	texts := c.written(v)
	if c.position == inArgument {
		for i := range texts {
			texts[i] = c.opening(typeOf(v)) + texts[i] + c.notation.Close
		}
	}
	return texts
}

// written lists the spellings of a constant at the current position.
func (c *compiler) written(v *value) []string {
	n, text := c.notation, string(v.appendJSON(nil))
	switch {
	case c.position == inJSON || v.kind == kindNumber:
		return []string{text}
	case v.kind == kindArray || v.kind == kindObject:
		return c.writtenContainer(v)
	case v.kind != kindString:
		// Templates that print a value without tojson show Python's spelling.
		return []string{text, [...]string{kindNull: "None", kindFalse: "False", kindTrue: "True"}[v.kind]}
	case c.tagged() || n.Quote != "":
		if strings.Contains(v.text, n.Delimiter()) {
			return nil
		}
		return []string{n.Quote + v.text + n.Quote}
	}
	return []string{text, "'" + syntax{quote: "'", keyEnd: "'"}.key(v.text)}
}

func (c *compiler) writtenContainer(v *value) []string {
	n, outer, inner := c.notation, c.position, c.inner()
	if inner != inArgument && n.Quote == "" {
		return []string{string(v.appendJSON(nil))}
	}
	c.position = inner
	defer func() { c.position = outer }()
	parts := make([]string, len(v.items))
	for i, item := range v.items {
		texts, name := c.constants(item), n.Item
		if v.kind == kindObject {
			name = v.keys[i]
		}
		switch {
		case len(texts) == 0:
			return nil
		case inner == inArgument && n.EndTag != "":
			parts[i] = n.KeyOpen + name + texts[0] + name + n.EndTag
		case inner == inArgument:
			parts[i] = n.KeyOpen + name + texts[0]
		case v.kind == kindObject:
			parts[i] = name + ":" + texts[0]
		default:
			parts[i] = texts[0]
		}
	}
	switch {
	case inner == inArgument:
		return []string{strings.Join(parts, n.Separator)}
	case v.kind == kindObject:
		return []string{"{" + strings.Join(parts, ",") + "}"}
	}
	return []string{"[" + strings.Join(parts, ",") + "]"}
}

// notatedString is an expression for the strings that s allows at the current position.
func (c *compiler) notatedString(s *spec) (string, error) {
	defer c.charge(s, "pattern", "format", "maxLength")()
	if !c.frugal || !s.text.patterned() {
		return c.spelledString(s)
	}
	reserve := max(c.work-frugalWork, 0)
	c.work -= reserve
	expr, err := c.spelledString(s)
	c.work += reserve
	if err == nil || isImpossible(err) || len(s.text.notPatterns)+len(s.text.notValues) > 0 {
		return expr, err
	}
	for _, arg := range append([]*value{s.holder("format").get("format")}, s.text.patterns...) {
		if arg != nil {
			c.ignore(arg, schemaError(err).Reason)
		}
	}
	s.text = textSpec{countSpec: s.text.countSpec}
	return c.spelledString(s)
}

func (c *compiler) spelledString(s *spec) (string, error) {
	switch n := c.notation; {
	case c.position == inJSON:
	case c.tagged() || n.Quote != "":
		rule, err := c.verbatim(s)
		if n.CDATA && !s.text.free() {
			return fmt.Sprintf(`%s | "<![CDATA[" %[1]s "]]>"`, rule), err
		}
		return join(literal(n.Quote), rule, literal(n.Quote)), err
	case s.text.free():
		return c.once("python", `"'" ([^'\\] | "\\" .)* "'" | "\"" ([^"\\] | "\\" .)* "\""`), nil
	}
	return c.string(s)
}

// unclosed matches the strings in which the parser finds no end. Those with a pattern or counted
// characters exclude the Delimiter altogether, which takes far fewer states.
func (c *compiler) unclosed(t *textSpec) *term {
	n, ts := c.notation, c.texts
	counted := t.min > 1 || t.max != unbounded
	if !n.padded() || t.patterned() || counted {
		return ts.without(n.Delimiter())
	}
	text := func(s string) *term { return ts.oneOf([]string{s}) }
	ends := []*term{text(n.Closer())}
	for _, next := range []string{n.Separator + n.KeyOpen, n.Tail} {
		end := text(n.Delimiter())
		for _, word := range strings.Fields(next) {
			end = ts.concat(end, ts.repeat(ts.class(runes(" \t\r\n")), 0, unbounded), text(word))
		}
		ends = append(ends, end)
	}
	closed := ts.concat(ts.all, ts.or(ends...), ts.all)
	if n.Close != n.Delimiter() { // the padding of the real closer would complete this one
		closed = ts.or(closed, ts.concat(ts.all, text(n.Close)))
	}
	return ts.not(closed)
}

// verbatim is the rule for an unescaped string.
func (c *compiler) verbatim(s *spec) (string, error) {
	delimiter := c.notation.Delimiter()
	key := "verbatim:" + delimiter + s.text.key()
	if rule, ok := c.shared[key]; ok {
		return rule, nil
	}
	var rules []string
	short := *s
	if t := s.text; !t.patterned() && !t.impossible() && max(t.min, t.max) > verbatimCountMax {
		// Counting while tracking the delimiter takes a rule for each pair of their states.
		keyword := "maxLength"
		if t.max == unbounded {
			keyword = "minLength"
		}
		if c.relaxing {
			return "", errorAt(s.holder(keyword), keyword, "lengths above %d are not supported in this model's tool format", verbatimCountMax)
		}
		other := runes("\x00" + string([]rune(delimiter)[:1])).inverted()
		rules = append(rules, c.counted(repetition{item: other.gbnf(), per: blockRepeat, native: nativeRepeat}, t.min, t.max))
		short.text.max, key = verbatimCountMax, "long "+key
	}
	t, err := c.language(&short)
	if err != nil {
		return "", err
	}
	rule, err := c.termRule(c.texts.and(t, c.unclosed(&short.text)), true)
	if err != nil {
		return "", errorAt(s.holder(s.text.keyword()), s.text.keyword(), "%s: %v", s.text.describe(), err)
	}
	if rule != "" {
		rules = append(rules, rule)
	}
	if len(rules) == 0 {
		return "", impossible(s.last(), s.text.keyword(), "no string satisfies %s", s.text.describe())
	}
	c.shared[key] = c.define("verbatim", strings.Join(rules, " | "))
	return c.shared[key], nil
}
