package gbnf

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"tandem/node/internal/gbnfparse"
)

// Limits of a grammar.
const (
	SourceBytesMax = 1 << 20
	NestingMax     = 100     // parentheses within parentheses
	RepeatMax      = 10000   // m and n of {m,n}
	instsMax       = 1 << 18 // of the compiled program
	classStatesMax = 1 << 14 // of all character classes together
)

// Error is a fault in the source of a grammar.
type Error struct {
	Line, Column int // from 1; Line 0: the grammar as a whole
	Reason       string
}

func (e *Error) Error() string {
	if e.Line == 0 {
		return e.Reason
	}
	return fmt.Sprintf("line %d, column %d: %s", e.Line, e.Column, e.Reason)
}

// errorAt is an Error at a byte offset of src; -1 is the grammar as a whole.
func errorAt(src string, at int, reason string) *Error {
	if at < 0 {
		return &Error{Reason: reason}
	}
	return &Error{strings.Count(src[:at], "\n") + 1, at - strings.LastIndexByte(src[:at], '\n'), reason}
}

// bad stops the compiler; compile recovers it.
type bad struct{ err *Error }

type op uint8

const (
	opByte   op = iota // arg is the byte
	opClass            // arg is the automaton
	opSplit            // goes on at next and at arg
	opCall             // arg is the rule, which returns to next
	opReturn           // the end of a rule

	// Instructions of a list whose members come in any order.
	opListBegin   // pushes an empty set for arg members
	opUnmarked    // continues only if member arg is not in the set
	opMark        // adds member arg to the set
	opAnyUnmarked // continues only if one of the first arg members is not in the set
	opListEnd     // continues only if the first arg members are in the set, and pops it
)

type inst struct {
	op   op
	arg  int32
	next int32
}

// Grammar is a compiled grammar.
type Grammar struct {
	prog    []inst
	starts  []int32 // of the rules; 0 is root
	classes []*automaton

	mu     sync.Mutex
	frames map[frameKey]*frame
	states map[string]*State
	ids    uint32 // of frames
	kept   int    // threads of all states
	masks  int    // states with a mask
	start  *State
	work   closure
	budget int // left of the running Advance or Mask
}

// Compile reads a grammar whose text is what the rule "root" matches.
func Compile(src string) (*Grammar, error) {
	options := gbnfparse.Options{MaxBytes: SourceBytesMax, MaxDepth: NestingMax, MaxRepeat: RepeatMax}
	rules, fault := gbnfparse.Parse(src, options)
	if fault != nil {
		return nil, errorAt(src, fault.At, fault.Reason)
	}
	if lists := anyOrderRules(src, options); len(lists) > 0 {
		// Comments never make a grammar invalid: if they exceed a limit, the plain rules apply.
		if g, err := compileRules(src, rules, lists); err == nil {
			return g, nil
		}
	}
	return compileRules(src, rules, nil)
}

// compileRules compiles rules, of which those named in lists are replaced.
func compileRules(src string, rules []gbnfparse.Rule, lists map[string]anyOrder) (*Grammar, error) {
	c := &compiler{src: src, lists: lists, rules: map[string]int32{}, classes: map[string]int32{}}
	if err := c.compile(rules); err != nil {
		return nil, err
	}
	g := &Grammar{prog: c.prog, starts: c.starts, classes: c.automata}
	if name := g.leftRecursion(); name >= 0 {
		return nil, &Error{Reason: fmt.Sprintf("rule %s begins with itself; write it with a repetition, or with itself at the end", c.names[name])}
	}
	g.reset()
	if g.start == dead {
		return nil, &Error{Reason: "it is too ambiguous: a text can begin in too many ways"}
	}
	return g, nil
}

// compiler works from the end to the start: each node is compiled with the place
// where the text goes on after it.
type compiler struct {
	src      string
	prog     []inst
	starts   []int32
	names    []string
	rules    map[string]int32
	bodies   []gbnfparse.Node
	lists    map[string]anyOrder
	classes  map[string]int32
	automata []*automaton

	classStates int // of all automata
}

func (c *compiler) compile(rules []gbnfparse.Rule) (err error) {
	defer func() {
		if r := recover(); r != nil {
			b, ok := r.(bad)
			if !ok {
				panic(r)
			}
			err = b.err
		}
	}()
	root := slices.IndexFunc(rules, func(r gbnfparse.Rule) bool { return r.Name == "root" })
	if root < 0 {
		return &Error{Reason: `it has no rule "root"`}
	}
	c.declare("root", rules[root].Body)
	for i, r := range rules {
		if i != root {
			c.declare(r.Name, r.Body)
		}
	}
	for i := 0; i < len(c.bodies); i++ { // grows by anonymous rules
		c.starts = append(c.starts, 0)
		end := c.emit(inst{op: opReturn})
		c.starts[i] = c.node(c.bodies[i], end)
	}
	return nil
}

func (c *compiler) declare(name string, body gbnfparse.Node) int32 {
	if list, ok := c.lists[name]; ok {
		body = list
	}
	id := int32(len(c.bodies))
	c.rules[name] = id
	c.names = append(c.names, name)
	c.bodies = append(c.bodies, body)
	return id
}

func (c *compiler) emit(i inst) int32 {
	if len(c.prog) >= instsMax {
		panic(bad{&Error{Reason: fmt.Sprintf("it is too large: compiled it has more than %d steps", instsMax)}})
	}
	c.prog = append(c.prog, i)
	return int32(len(c.prog) - 1)
}

// node compiles n such that the text goes on at next.
func (c *compiler) node(n gbnfparse.Node, next int32) int32 {
	switch n := n.(type) {
	case gbnfparse.Literal:
		for i := len(n) - 1; i >= 0; i-- {
			next = c.emit(inst{opByte, int32(n[i]), next})
		}
		return next
	case gbnfparse.Class:
		return c.emit(inst{opClass, c.class(n), next})
	case gbnfparse.Ref:
		rule, ok := c.rules[n.Name]
		if !ok {
			panic(bad{errorAt(c.src, n.At, "rule "+n.Name+" is not defined")})
		}
		return c.emit(inst{opCall, rule, next})
	case gbnfparse.Group:
		last := len(n.Alternatives) - 1
		start := c.sequence(n.Alternatives[last], next)
		for _, items := range slices.Backward(n.Alternatives[:last]) {
			start = c.emit(inst{opSplit, start, c.sequence(items, next)})
		}
		return start
	case gbnfparse.Repeat:
		return c.repeat(n, next)
	case anyOrder:
		return c.anyOrder(n, next)
	}
	panic(fmt.Sprintf("gbnf: node %T", n))
}

func (c *compiler) sequence(items []gbnfparse.Node, next int32) int32 {
	for _, item := range slices.Backward(items) {
		next = c.node(item, next)
	}
	return next
}

func (c *compiler) repeat(r gbnfparse.Repeat, next int32) int32 {
	if copies := max(r.Min, r.Max); copies > 1 && !small(r.Of) {
		// One rule and many calls instead of many copies.
		id := c.declare("("+fmt.Sprint(len(c.bodies))+")", r.Of)
		return c.repeatBody(r, next, func(next int32) int32 { return c.emit(inst{opCall, id, next}) })
	}
	return c.repeatBody(r, next, func(next int32) int32 { return c.node(r.Of, next) })
}

func (c *compiler) repeatBody(r gbnfparse.Repeat, next int32, body func(next int32) int32) int32 {
	out := next
	if r.Max < 0 {
		loop := c.emit(inst{op: opSplit, arg: out})
		c.prog[loop].next = body(loop)
		next = loop
	}
	for range r.Max - r.Min {
		next = c.emit(inst{opSplit, out, body(next)})
	}
	for range r.Min {
		next = body(next)
	}
	return next
}

// small nodes compile to one instruction.
func small(n gbnfparse.Node) bool {
	switch n := n.(type) {
	case gbnfparse.Literal:
		return len(n) <= 1
	case gbnfparse.Class, gbnfparse.Ref:
		return true
	case gbnfparse.Group:
		return len(n.Alternatives) == 1 && len(n.Alternatives[0]) == 1 && small(n.Alternatives[0][0])
	}
	return false
}

func (c *compiler) class(n gbnfparse.Class) int32 {
	key := fmt.Sprint(n)
	if id, ok := c.classes[key]; ok {
		return id
	}
	spans := make(class, len(n))
	for i, s := range n {
		spans[i] = span{s.Lo, s.Hi}
	}
	a := newAutomaton(spans, classStatesMax-c.classStates)
	if a == nil {
		panic(bad{&Error{Reason: "it has too many different character classes"}})
	}
	c.classStates += len(a.states)
	id := int32(len(c.automata))
	c.automata = append(c.automata, a)
	c.classes[key] = id
	return id
}
