package grammar

import (
	"slices"
	"strings"
)

// This file approximates any order in plain GBNF, for arguments in a Notation, which some
// templates sort. Only nodes up to release 0.4.0 use these rules; later ones follow anyOrder.

const (
	// unorderedMax bounds the properties of an object whose members may come in any order.
	unorderedMax = 64
	// trackedMax bounds the members that are permuted exactly, at a rule per subset. More
	// required ones keep their relative order; more optional ones may repeat.
	trackedMax = 4
)

// permutations makes the rules for members in any order.
type permutations struct {
	*compiler
	comma    string
	tracked  []string // rules of the members that come at most once, the required ones first
	required int
	extras   string            // any further members, each after a comma
	rules    map[uint64]string // by the set of tracked members that have been written
}

// unordered is one or more members in any order. other is as in memberRules.
func (c *compiler) unordered(p *objectPlan, x syntax, other string) string {
	var required, optional []string
	for _, property := range p.properties {
		rule := c.define("member", join(x.keyOpen, quote(x.key(property.name)), x.gap, property.value, c.endTag(quote(property.name))))
		if property.required {
			required = append(required, rule)
		} else {
			optional = append(optional, rule)
		}
	}
	m := &permutations{compiler: c, comma: x.comma, tracked: required, required: len(required), rules: map[uint64]string{}}
	if len(p.properties) <= trackedMax {
		m.tracked, optional = slices.Concat(required, optional), nil
	}
	if other != "" {
		optional = append(optional, join(x.keyOpen, other))
	}
	var first []string
	if len(optional) > 0 {
		extra := c.define("extra", strings.Join(optional, " | "))
		more := "(" + join(x.comma, extra) + ")"
		if other == "" {
			m.extras = c.define("extras", times(more, 0, int64(len(optional))))
		} else {
			m.extras = c.define("extras", more+"*")
		}
		first = append(first, join(extra, m.after(0)))
	}
	return "(" + strings.Join(append(first, m.next(0, "")...), " | ") + ")"
}

// next lists the tracked members that may follow those in written, each with what follows it.
func (m *permutations) next(written uint64, comma string) (options []string) {
	for i, member := range m.tracked {
		if written&(1<<i) == 0 && (len(options) == 0 || len(m.tracked) <= trackedMax) {
			options = append(options, join(comma, member, m.after(written|1<<i)))
		}
	}
	return options
}

func (m *permutations) after(written uint64) string {
	if _, ok := m.rules[written]; !ok {
		options := m.next(written, m.comma)
		if all := uint64(1)<<m.required - 1; written&all == all {
			options = append(options, `""`)
		}
		m.rules[written] = join(m.extras, m.define("after", strings.Join(options, " | ")))
	}
	return m.rules[written]
}
