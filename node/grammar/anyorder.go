package grammar

import (
	"strings"

	"tandem/node/internal/gbnfparse"
)

// anyOrder returns an expression for the members of an object in a tool's arguments. Models do
// not keep to the schema's order, and with a fixed order, writing one optional argument would
// rule out those declared before it.
//
// Our sampler reads an any-order comment, and enforces exactly: any order, every required member,
// no declared member twice. Other readers of the grammar use plain, which allows fewer orders.
// other is as in memberRules.
//
// A response format keeps its order, because clients use that to ask for reasoning before a result.
func (c *compiler) anyOrder(p *objectPlan, x syntax, other, plain string) string {
	if !c.arguments || len(p.properties) == 0 || len(p.properties) == 1 && other == "" {
		return plain
	}
	group := func(expr string) string {
		if expr == "" {
			return `("")`
		}
		return "(" + expr + ")"
	}
	items := []string{group(x.keyOpen), group(x.comma)}
	for _, property := range p.properties {
		member := group(join(literal(x.key(property.name)), x.gap, property.value, c.endTag(quote(property.name))))
		if !property.required {
			member += "?"
		}
		items = append(items, member)
	}
	if other != "" {
		items = append(items, group(other)+"*")
	}
	list := strings.Join(items, " ")
	key := gbnfparse.AnyOrderPrefix + list
	if _, ok := c.shared[key]; !ok {
		if c.anyOrdered+len(p.properties) > anyOrderMax {
			return plain
		}
		c.anyOrdered += len(p.properties)
		c.shared[key] = c.Rule("members", plain)
		c.rules[len(c.rules)-1].anyOrder = list
	}
	return c.shared[key]
}

// anyOrderComments returns the comments for the rules that anyOrder made, as far as they fit
// into limit bytes.
func (b *Builder) anyOrderComments(limit int) string {
	var out strings.Builder
	for _, r := range b.rules {
		if r.anyOrder == "" {
			continue
		}
		line := gbnfparse.AnyOrderPrefix + r.name + " ::= " + r.anyOrder + "\n"
		if out.Len()+len(line) <= limit {
			out.WriteString(line)
		}
	}
	return out.String()
}
