package grammar

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"tandem/node/internal/gbnfparse"
)

// cfg is a parsed grammar in the form that llama.cpp gives it: groups and
// repetitions have become rules of their own.
type cfg struct {
	rules   []cfgRule
	ids     map[string]int // of the rules that have a name in the text
	classes []charset
}

type cfgRule struct {
	name         string // of the rule in the text that it is part of
	line         int    // where it is defined; 0: it is not
	alternatives [][]symbol
}

// symbol is one element of an alternative.
type symbol struct {
	kind  symbolKind
	value int // rune, class or rule
}

type symbolKind uint8

const (
	symbolRune symbolKind = iota
	symbolClass
	symbolRule
)

// cost is what a symbol counts against MaxGrammarElements.
func (s symbol) cost() int {
	if s.kind == symbolRune {
		return utf8.RuneLen(rune(s.value))
	}
	return 1
}

func isWordByte(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '-'
}

// parseGrammar reads GBNF as llama.cpp does, within limits.
func parseGrammar(text string) (*cfg, error) {
	p := &expander{src: text, cfg: &cfg{ids: map[string]int{}}, classIDs: map[string]int{}}
	rules, fault := gbnfparse.Parse(text, gbnfparse.Options{MaxBytes: MaxGrammarBytes, MaxDepth: MaxGrammarDepth, MaxRepeat: MaxRepetition, Strict: true})
	if fault != nil {
		e := &SyntaxError{Rule: fault.Rule, Reason: fault.Reason}
		if fault.At >= 0 {
			e.Line = strings.Count(text[:fault.Stop], "\n") + 1
		}
		return nil, e
	}
	for _, r := range rules {
		if err := p.rule(r); err != nil {
			return nil, err
		}
	}
	return p.cfg, p.resolve()
}

// expander turns a syntax tree into a cfg.
type expander struct {
	*cfg
	src      string
	pos      int
	line     int    // line breaks before lineAt
	lineAt   int    // what has been counted
	name     string // of the rule that is being read
	elements int
	classIDs map[string]int
}

// currentLine is the line of pos, which only grows between calls.
func (p *expander) currentLine() int {
	if p.pos > p.lineAt {
		p.line += strings.Count(p.src[p.lineAt:p.pos], "\n")
		p.lineAt = p.pos
	}
	return p.line + 1
}

func (p *expander) fail(format string, args ...any) error {
	return &SyntaxError{Line: p.currentLine(), Rule: p.name, Reason: fmt.Sprintf(format, args...)}
}

// id is the rule named name, which need not be defined yet.
func (p *expander) id(name string) int {
	if id, ok := p.ids[name]; ok {
		return id
	}
	id := len(p.rules)
	p.ids[name] = id
	p.rules = append(p.rules, cfgRule{name: name})
	return id
}

// anonymous makes a rule for a group or a repetition.
func (p *expander) anonymous(alternatives ...[]symbol) (int, error) {
	if len(p.rules) >= MaxGrammarRules {
		return 0, p.fail("the grammar has more than %d rules, groups and optional repetitions", MaxGrammarRules)
	}
	p.rules = append(p.rules, cfgRule{name: p.name, line: p.currentLine(), alternatives: alternatives})
	for _, a := range alternatives {
		if err := p.charge(a, 1); err != nil {
			return 0, err
		}
	}
	return len(p.rules) - 1, nil
}

// charge counts n copies of symbols, and one for the end of each.
func (p *expander) charge(symbols []symbol, n int) error {
	cost := 1
	for _, s := range symbols {
		cost += s.cost()
	}
	if cost > MaxGrammarElements || n > MaxGrammarElements/cost {
		p.elements = MaxGrammarElements
	}
	if p.elements += cost * n; p.elements > MaxGrammarElements {
		return p.fail("the grammar has more than %d symbols, repetitions written out", MaxGrammarElements)
	}
	return nil
}

func (p *expander) rule(r gbnfparse.Rule) error {
	p.name, p.pos = r.Name, r.At
	id := p.id(r.Name)
	if len(p.rules) > MaxGrammarRules {
		return p.fail("the grammar has more than %d rules", MaxGrammarRules)
	}
	p.rules[id].line = p.currentLine()
	return p.define(id, r.Body)
}

// define gives a rule its alternatives.
func (p *expander) define(id int, body gbnfparse.Group) error {
	for _, items := range body.Alternatives {
		var symbols []symbol
		for _, item := range items {
			more, err := p.item(item)
			if err != nil {
				return err
			}
			symbols = append(symbols, more...)
		}
		if err := p.charge(nil, 1); err != nil {
			return err
		}
		p.rules[id].alternatives = append(p.rules[id].alternatives, symbols)
	}
	return nil
}

// item expands one element of a sequence.
func (p *expander) item(n gbnfparse.Node) (out []symbol, err error) {
	switch n := n.(type) {
	case gbnfparse.Literal:
		for _, r := range n {
			out = append(out, symbol{symbolRune, int(r)})
		}
	case gbnfparse.Class:
		out, err = p.class(n)
	case gbnfparse.Ref:
		out = []symbol{{symbolRule, p.id(n.Name)}}
	case gbnfparse.Group:
		p.pos = n.At
		var id int
		if id, err = p.anonymous(); err == nil {
			out, err = []symbol{{symbolRule, id}}, p.define(id, n)
		}
	case gbnfparse.Repeat:
		if out, err = p.item(n.Of); err != nil {
			return nil, err
		}
		if p.pos = n.At; len(out) == 0 {
			return nil, p.fail("there is nothing to repeat")
		}
		return p.repeat(out, n.Min, n.Max)
	}
	if err != nil {
		return nil, err
	}
	return out, p.charge(out, 1)
}

func (p *expander) class(c gbnfparse.Class) ([]symbol, error) {
	spans := make([]span, len(c))
	for i, s := range c {
		spans[i] = span{s.Lo, s.Hi}
	}
	set := newCharset(spans...)
	if len(set) == 0 {
		return nil, p.fail("a class matches no character")
	}
	out := p.classSymbol(set)
	if len(p.classes) > MaxGrammarClasses {
		return nil, p.fail("the grammar has more than %d different classes", MaxGrammarClasses)
	}
	return out, nil
}

func (p *expander) classSymbol(set charset) []symbol {
	var key []byte
	for _, s := range set {
		key = strconv.AppendInt(append(key, ','), int64(s.lo), 36)
		key = strconv.AppendInt(append(key, '-'), int64(s.hi), 36)
	}
	id, ok := p.classIDs[string(key)]
	if !ok {
		id = len(p.classes)
		p.classIDs[string(key)] = id
		p.classes = append(p.classes, set)
	}
	return []symbol{{symbolClass, id}}
}

// repeat writes item{lo,hi} out: lo copies, and a chain of rules for the others,
// each of which is one more item and the next rule, or nothing.
func (p *expander) repeat(item []symbol, lo, hi int) ([]symbol, error) {
	if err := p.charge(item, max(lo-1, 0)); err != nil {
		return nil, err
	}
	var out []symbol
	for range lo {
		out = append(out, item...)
	}
	if hi < 0 {
		id, err := p.anonymous()
		if err != nil {
			return nil, err
		}
		loop := append(item[:len(item):len(item)], symbol{symbolRule, id})
		p.rules[id].alternatives = [][]symbol{loop, nil}
		return append(out, symbol{symbolRule, id}), p.charge(loop, 1)
	}
	var rest []symbol
	for range hi - lo {
		id, err := p.anonymous(append(item[:len(item):len(item)], rest...), nil)
		if err != nil {
			return nil, err
		}
		rest = []symbol{{symbolRule, id}}
	}
	return append(out, rest...), nil
}

// resolve makes sure that every rule is defined, and root among them.
func (p *expander) resolve() error {
	p.name = ""
	if id, ok := p.ids[rootName]; !ok || p.rules[id].line == 0 {
		return &SyntaxError{Rule: rootName, Reason: "it is not defined; the text is what this rule matches"}
	}
	for _, r := range p.rules {
		if r.line == 0 {
			return &SyntaxError{Rule: r.name, Reason: "it is used and not defined"}
		}
	}
	return nil
}
