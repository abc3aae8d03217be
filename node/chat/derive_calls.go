package chat

import (
	"encoding/json"
	"math/rand/v2"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"tandem/node/grammar"
)

// This file derives a template's tool-call format. It renders calls whose names, keys and
// values are known, and takes the text between them as the markup.

const (
	probeNumber  = "7654321"
	probeLastKey = "tdmLast" // sorts after probeKey
	oneArgument  = `{"` + probeKey + `": ` + probeNumber + `}`

	// maxMarkup bounds the rendered probe calls, and so every pattern.
	maxMarkup = 2048
)

var (
	jsonArguments = regexp.MustCompile(`\{\s*"` + holeKey + `":\s*` + probeNumber + `\s*\}`)
	callIndex     = regexp.MustCompile(`([:"=_ ])[012]\b`)
	idAsMember    = regexp.MustCompile(`,\s*"id":\s*"` + holeID + `"`)
)

// renderCalls is the response in which the template shows one call per set of arguments,
// up to the first result; "" if it shows no result.
func (t *Template) renderCalls(content string, arguments ...string) string {
	m := callMessage([]string{probeTool, probeOther}[:len(arguments)]...)
	m.Content = content
	for i := range arguments {
		m.ToolCalls[i].Arguments = arguments[i]
	}
	text, _, ok := strings.Cut(t.response(t.renderTurn(m)), probeResult)
	if !ok || len(text) > maxMarkup {
		return ""
	}
	return text
}

// sketch is renderCalls with holes for the names, keys, ids and indexes.
func (t *Template) sketch(content string, arguments ...string) string {
	text := strings.NewReplacer(probeTool, holeName, probeOther, holeName, probeKey, holeKey, probeLastKey, holeKey,
		t.shape.id(probeID).String(), holeID, t.shape.id(probeOtherID).String(), holeID).Replace(t.renderCalls(content, arguments...))
	return callIndex.ReplaceAllString(idAsMember.ReplaceAllString(text, holeIDMember), "${1}"+holeIndex)
}

// deriveCalls returns the format of the template's calls, or nil if it has no known structure.
func (t *Template) deriveCalls() *derivedFormat {
	f, one := &derivedFormat{}, t.sketch("", oneArgument)
	arguments := jsonArguments.FindString(one)
	if arguments == "" {
		if f.notation, arguments = t.deriveNotation(one); f.notation == nil {
			return nil
		}
		f.tags = newArgumentTags(f.notation)
	}
	before, after, ok := strings.Cut(one, arguments)
	if !ok {
		return nil
	}
	lead, _, _ := strings.Cut(before, holeName)
	head, tail := before[len(lead):], ownTail(after, t.turnEnd)
	if two := strings.Split(t.sketch("", oneArgument, oneArgument), arguments); len(two) == 3 && strings.HasSuffix(two[1], head) {
		between := strings.TrimSuffix(two[1], head)
		after, tail = two[2], strings.TrimRight(commonPrefix(between, two[2]), blanks)
		f.between, f.parallel = atoms(between[len(tail):]), true
	}
	f.head, f.tail, f.closer = atoms(head), atoms(tail), t.closer(after[len(tail):])
	if f.notation != nil && !strings.ContainsAny(tail, holes) {
		f.notation.Tail = tail
	}
	f.again = slices.Concat(f.between, f.head)
	for _, lead := range t.leads(f, lead, head+arguments) {
		p := atoms(strings.TrimLeft(lead, blanks))
		if len(p)+len(f.head) > 0 && !slices.ContainsFunc(f.leads, func(q pattern) bool { return slices.Equal(p, q) }) {
			f.leads, f.starts = append(f.leads, p), append(f.starts, slices.Concat(p, f.head))
		}
	}
	if preamble, _, ok := strings.Cut(t.sketch(probeContent, oneArgument), probeContent); ok && !strings.ContainsAny(preamble, holes) {
		f.preamble = trimmedAtoms(preamble)
	}
	f.others = []string{t.turnEnd, t.text.open + t.turnEnd, t.tags.open, t.tags.end + t.text.open}
	f.example = strings.NewReplacer(holeName, "tool_name", holeKey, "argument_name", probeNumber, "123", holeID, "call_1",
		holeIndex, "0", holeIDMember, "").Replace(before + arguments + tail + strings.TrimSuffix(f.closer.String(), strings.TrimSpace(t.turnEnd)))
	if !t.readsBack(f) {
		return nil
	}
	return f
}

// ownTail is the part of the text after a call that closes it, for templates that cannot
// show a second call to compare with: brackets, the name and closing tags.
func ownTail(after, turnEnd string) string {
	if end := trimmedAtoms(turnEnd); len(end) > 0 {
		after, _, _ = strings.Cut(after, end[0])
	}
	p := atoms(after)
	if i := slices.IndexFunc(p, func(atom string) bool { return isTag(atom) && !strings.Contains(atom, "/") }); i >= 0 {
		p = p[:i]
	}
	return strings.TrimRight(p.String(), blanks)
}

// leads lists the texts that may precede the first call, given the usual one.
func (t *Template) leads(f *derivedFormat, usual, call string) []string {
	leads := []string{usual}
	if before, _, ok := strings.Cut(t.sketch(probeContent, oneArgument), call); ok {
		if _, lead, ok := strings.Cut(before, probeContent); ok {
			leads = append(leads, lead)
		}
	}
	if t.text.open != "" {
		// The response is a series of blocks: the text block may be missing, or end as
		// reasoning does.
		without := *t
		without.shape.noneContent = true
		if lead, _, ok := strings.Cut(without.sketch("", oneArgument), call); ok {
			leads = append(leads, lead)
		}
		if t.tags.derived {
			leads = append(leads, t.tags.end+usual)
		}
	}
	// Where each call is wrapped in two tags, models sometimes omit the outer one.
	outer, inner, ok := strings.Cut(strings.TrimSpace(usual), "\n<")
	if ok && isTag(outer) && strings.Contains(f.between.String(), outer) {
		leads = append(leads, "<"+inner)
	}
	return leads
}

// readsBack reports whether the parser recovers a rendered call with values of every type.
func (t *Template) readsBack(f *derivedFormat) bool {
	const arguments = `{"a": "b c", "d": 1.5, "e": [true, {"f": "g"}]}`
	with := *t
	with.format = f
	p := with.NewParser(ParserOptions{Tools: []Tool{{Name: probeTool}}, Source: rand.NewPCG(0, 0)})
	deltas := append(p.Push(t.renderCalls("", arguments)), p.Close()...)
	return len(deltas) > 0 && deltas[0].Call != nil && equalJSON(deltas[0].Call.Arguments, arguments)
}

func equalJSON(a, b string) bool {
	var x, y any
	return json.Unmarshal([]byte(a), &x) == nil && json.Unmarshal([]byte(b), &y) == nil && reflect.DeepEqual(x, y)
}

// deriveNotation finds how arguments are written if they are not JSON. one is the sketch of
// a call with oneArgument; argument is how that appears in it.
func (t *Template) deriveNotation(one string) (n *grammar.Notation, argument string) {
	before, rest, _ := strings.Cut(one, holeKey)
	open, after, ok := strings.Cut(rest, probeNumber)
	if !ok {
		return nil, ""
	}
	two := strings.Split(t.sketch("", `{"`+probeKey+`": `+probeNumber+`, "`+probeLastKey+`": `+probeNumber+`}`), holeKey+open+probeNumber)
	if len(two) != 3 {
		return nil, ""
	}
	n = &grammar.Notation{KeyOpen: commonSuffix(before, two[1]), Open: map[string]string{}}
	between := strings.TrimSuffix(two[1], n.KeyOpen)
	end := strings.TrimRight(commonPrefix(between, after), blanks)
	n.Separator = between[len(end):]
	n.Close, n.EndTag, _ = strings.Cut(end, holeKey)

	// written is the text from the end of the key to the end of the value.
	written := func(value string) string {
		text := t.sketch("", `{"`+probeKey+`": `+value+`}`)
		return strings.TrimSuffix(strings.TrimPrefix(text, before+holeKey), after)
	}
	for _, name := range jsonTypes {
		n.Open[name] = strings.Replace(open, "number", name, 1)
	}
	stringOpen, quote, ok := strings.Cut(written(`"`+probeValue+`"`), probeValue)
	list := written(`["` + probeValue + `"]`)
	switch {
	case !ok, n.Close == "" && quote == "", isBlank(open):
		return nil, ""
	case n.Close != "":
		n.Open["string"] = strings.TrimSuffix(stringOpen, cdataOpen)
		n.CDATA = strings.Contains(written(`"<&\n"`), cdataOpen)
		n.Python = strings.Contains(list, "['")
		if item, nested := strings.CutPrefix(list, open+n.KeyOpen); nested && n.KeyOpen != "" {
			n.Item, _, _ = strings.Cut(item, open)
		}
	case quote == `"` || quote == "'":
		n.Python = true
		if !strings.Contains(written(`"\\"`), `\\`) {
			t.shape.escapeQuote = quote
		}
	default:
		n.Quote = quote
	}
	return n, n.KeyOpen + holeKey + open + probeNumber + end
}

// callsInContent is prepended to a template that lists tools but expects earlier calls as
// part of the content, if the vocabulary has LFM2's tokens for Python calls.
const callsInContent = `{%- set tdm = namespace(messages=[], calls=[], args=[]) -%}
{%- for m in messages -%}
	{%- set tdm.calls = [] -%}
	{%- for call in m.tool_calls or [] -%}
		{%- set tdm.args = [] -%}
		{%- for key, value in call.function.arguments | items -%}
			{%- set _ = tdm.args.append(key ~ '=' ~ (value | tojson if value is string else value | string)) -%}
		{%- endfor -%}
		{%- set _ = tdm.calls.append(call.function.name ~ '(' ~ tdm.args | join(', ') ~ ')') -%}
	{%- endfor -%}
	{%- set _ = tdm.messages.append({'role': m.role, 'content': m.content ~ '<|tool_call_start|>[' ~ tdm.calls | join(', ') ~ ']<|tool_call_end|>'} if tdm.calls else m) -%}
{%- endfor -%}
{%- set messages = tdm.messages %}
`

func needsCallsInContent(source string, o Options) bool {
	return strings.Contains(source, "tools") && !strings.Contains(source, "tool_calls") && slices.Contains(o.ControlTexts, "<|tool_call_start|>")
}
