package gbnf

import (
	"slices"

	"tandem/node/internal/gbnfparse"
)

// membersMax bounds the members of one list. Each is a thread until its name differs from the text.
const membersMax = threadsMax / 2

// anyOrder is the body of a rule that an any-order comment defines; see gbnfparse.AnyOrderPrefix.
// Its program is linear in the members, because the stack records which of them were written.
type anyOrder struct {
	opening, separator gbnfparse.Node
	required, optional []gbnfparse.Node
	repeatable         []gbnfparse.Node
}

// anyOrderRules returns the valid any-order definitions of src by name. Others are mere comments.
func anyOrderRules(src string, o gbnfparse.Options) map[string]anyOrder {
	rules, _ := gbnfparse.Parse(gbnfparse.AnyOrderSource(src), o)
	lists := map[string]anyOrder{}
	for _, r := range rules {
		if list, ok := readAnyOrder(r.Body); ok {
			lists[r.Name] = list
		}
	}
	return lists
}

func readAnyOrder(body gbnfparse.Group) (anyOrder, bool) {
	items := body.Alternatives[0]
	if members := len(items) - 2; len(body.Alternatives) > 1 || members < 1 || members > membersMax {
		return anyOrder{}, false
	}
	list := anyOrder{opening: items[0], separator: items[1]}
	for _, item := range items[2:] {
		switch r, repeated := item.(gbnfparse.Repeat); {
		case !repeated:
			list.required = append(list.required, item)
		case r.Min == 0 && r.Max == 1:
			list.optional = append(list.optional, r.Of)
		case r.Min == 0 && r.Max < 0:
			list.repeatable = append(list.repeatable, r.Of)
		default:
			return anyOrder{}, false
		}
	}
	return list, true
}

// anyOrder compiles a list that is followed by next. Required members have the lowest numbers.
func (c *compiler) anyOrder(list anyOrder, next int32) int32 {
	end := c.emit(inst{opListEnd, int32(len(list.required)), next})
	afterMember := c.emit(inst{op: opSplit, arg: end})
	once := slices.Concat(list.required, list.optional)
	var starts []int32
	for i, member := range once {
		mark := c.emit(inst{opMark, int32(i), afterMember})
		starts = append(starts, c.emit(inst{opUnmarked, int32(i), c.node(member, mark)}))
	}
	for _, member := range list.repeatable {
		starts = append(starts, c.node(member, afterMember))
	}
	choice := starts[0]
	for _, start := range starts[1:] {
		choice = c.emit(inst{opSplit, choice, start})
	}
	member := c.node(list.opening, choice)
	another := c.node(list.separator, member)
	if len(list.repeatable) == 0 { // a separator after the last member would be a dead end
		another = c.emit(inst{opAnyUnmarked, int32(len(once)), another})
	}
	c.prog[afterMember].next = another
	return c.emit(inst{opListBegin, int32(len(once)), member})
}

// followList executes a list instruction. It returns the stack afterwards, or false if the
// thread ends. The list's frame is on top of the stack, except before opListBegin.
func (g *Grammar) followList(i inst, stack *frame) (*frame, bool) {
	n := int(i.arg)
	switch i.op {
	case opListBegin:
		return g.push(frameKey{marks: memberSet(make([]byte, (n+7)/8)), ret: noReturn, parent: stack}), true
	case opUnmarked:
		return stack, !stack.marks.has(n)
	case opMark:
		return g.push(frameKey{marks: stack.marks.with(n), ret: noReturn, parent: stack.parent}), true
	case opAnyUnmarked:
		return stack, !stack.marks.hasFirst(n)
	default: // opListEnd
		return stack.parent, stack.marks.hasFirst(n)
	}
}

// noReturn is the return address of a list's frame, which opListEnd pops.
const noReturn = -1

// memberSet has one bit per member. It is a string so that it can be part of a map key.
type memberSet string

func (s memberSet) has(i int) bool { return s[i/8]&(1<<(i%8)) != 0 }

func (s memberSet) with(i int) memberSet {
	bits := []byte(s)
	bits[i/8] |= 1 << (i % 8)
	return memberSet(bits)
}

// hasFirst reports whether s has all members below n.
func (s memberSet) hasFirst(n int) bool {
	for i := range n {
		if !s.has(i) {
			return false
		}
	}
	return true
}
