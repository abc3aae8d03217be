package grammar

import (
	"slices"
	"strings"
)

// This file decides which subschemas apply to a property, given its name.

// selector returns the entries of a schema's properties and patternProperties that match
// one name, or one class of names.
type selector func(v *value) ([]*value, error)

func (c *compiler) named(name string) selector {
	return func(v *value) (schemas []*value, err error) {
		c.work--
		if properties := v.get("properties"); properties != nil && properties.member(name) != nil {
			schemas = append(schemas, properties.member(name))
		}
		for _, entry := range patternEntries(v) {
			t, err := c.namePattern(entry)
			if err != nil {
				return nil, err
			}
			if c.texts.matches(t, name) {
				schemas = append(schemas, entry)
			}
		}
		return schemas, c.checkSize()
	}
}

// matching selects for undeclared names that match exactly the given patterns.
func matching(entries []*value) selector {
	return func(v *value) ([]*value, error) {
		return slices.DeleteFunc(slices.Clone(entries), func(e *value) bool { return e.parent.parent != v }), nil
	}
}

func patternEntries(v *value) []*value {
	if patterns := v.get("patternProperties"); patterns != nil && patterns.kind == kindObject {
		return patterns.items
	}
	return nil
}

func (c *compiler) namePattern(entry *value) (*term, error) {
	t, err := c.pattern(entry.key)
	if err != nil {
		return nil, errorAt(entry.parent.parent, "patternProperties", "%v", err)
	}
	return t, nil
}

// additional is v's additionalProperties, unless a keyword that it depends on was relaxed.
func additional(v *value) *value {
	if v.relaxed("patternProperties", "properties") {
		return nil
	}
	return v.get("additionalProperties")
}

// orAdditional falls back to additionalProperties.
func (sel selector) orAdditional(v *value) ([]*value, error) {
	schemas, err := sel(v)
	if other := additional(v); len(schemas) == 0 && other != nil {
		schemas = append(schemas, other)
	}
	return schemas, err
}

// applicable lists what v's own keywords demand of a property.
func (c *compiler) applicable(v *value, name string) ([]*value, error) {
	return c.named(name).orAdditional(v)
}

// propertySchemas lists what all schemas of s demand of a property.
func (c *compiler) propertySchemas(s *spec, sel selector) (all []*value, err error) {
	for _, v := range s.schemas {
		schemas, err := sel.orAdditional(v)
		if err != nil {
			return nil, err
		}
		all = append(all, schemas...)
		if rest := v.get("unevaluatedProperties"); rest != nil && s.final && !c.evaluates(s, v, sel, map[*value]bool{}) {
			all = append(all, rest)
		}
	}
	return all, nil
}

// evaluates reports whether v, or a subschema that it applies to the same object, evaluates
// a property. Parents and siblings of v do not count.
func (c *compiler) evaluates(s *spec, v *value, sel selector, seen map[*value]bool) bool {
	if v == nil || seen[v] {
		return false
	}
	nested := len(seen) > 0
	seen[v] = true
	c.work--
	if schemas, _ := sel.orAdditional(v); len(schemas) > 0 || v.hidesProperties() || nested && v.get("unevaluatedProperties") != nil {
		return true
	}
	var applied []*value
	if ref := v.get("$ref"); ref != nil {
		target, _ := c.resolve(v, ref) // add has reported a bad reference
		applied = append(applied, target)
	}
	for _, list := range append([]*value{v.get("allOf"), v.get("anyOf"), v.get("oneOf")}, c.conditionals[v]...) {
		if list == nil {
			continue
		}
		c.work -= len(list.items)
		for _, branch := range list.items {
			if list == v.get("allOf") || slices.Contains(s.picked, branch) {
				applied = append(applied, branch)
			}
		}
	}
	return slices.ContainsFunc(applied, func(sub *value) bool { return c.evaluates(s, sub, sel, seen) })
}

// allowedNames is the language of propertyNames.
func (c *compiler) allowedNames(keys *value) (*term, error) {
	if keys == nil {
		return c.texts.all, nil
	}
	k, err := c.flatten(keys)
	if err != nil || k.never != nil {
		return c.texts.none, err
	}
	if len(k.choices)+len(k.nots) > 0 {
		return nil, errorAt(keys.parent, "propertyNames", "alternatives and negation in it are not supported together with declared properties")
	}
	s, err := c.merge(k.schemas)
	if err != nil || s.declared&typeString == 0 {
		return c.texts.none, err
	}
	t, err := c.language(s)
	if err != nil || !s.hasEnum {
		return t, err
	}
	var names []string
	for _, e := range s.enum {
		if e.kind == kindString {
			names = append(names, e.text)
		}
	}
	return c.texts.and(t, c.texts.oneOf(names)), nil
}

// nameClass is the names that match the same entries of patternProperties.
type nameClass struct {
	names   *term
	entries []*value
}

// nameClasses partitions the names that an object may have by the patterns they match.
func (c *compiler) nameClasses(p *objectPlan) ([]nameClass, error) {
	names, err := c.allowedNames(p.keys)
	if err != nil {
		return nil, err
	}
	classes := []nameClass{{names: names}}
	for _, entry := range p.patterns {
		t, err := c.namePattern(entry)
		if err != nil {
			return nil, err
		}
		var split []nameClass
		for _, class := range classes {
			in, out := c.texts.and(class.names, t), c.texts.and(class.names, c.texts.not(t))
			if c.texts.isEmpty(in) {
				split = append(split, class)
				continue
			}
			split = append(split, nameClass{in, append(slices.Clone(class.entries), entry)})
			if !c.texts.isEmpty(out) {
				split = append(split, nameClass{out, class.entries})
			}
		}
		if classes = split; len(classes) > nameClassesMax {
			return nil, errorAt(entry.parent.parent, "patternProperties", "its patterns overlap in more than %d combinations", nameClassesMax)
		}
	}
	return classes, c.checkSize()
}

// classMembers is an undeclared property, from the first character of its name on.
func (c *compiler) classMembers(s *spec, p *objectPlan, x syntax) (string, error) {
	done := c.charge(s, "patternProperties")
	classes, err := c.nameClasses(p)
	done()
	if err != nil {
		return "", err
	}
	undeclared := c.texts.not(c.texts.oneOf(p.names))
	keyword := "patternProperties"
	if len(p.patterns) == 0 {
		keyword = "propertyNames"
	}
	var members []string
	for _, class := range classes {
		if len(class.entries) == 0 && !p.open {
			continue
		}
		schemas, err := c.propertySchemas(s, matching(class.entries))
		if err != nil {
			return "", err
		}
		rule, err := c.inside(schemas...)
		if isImpossible(err) {
			continue
		}
		if err != nil {
			return "", err
		}
		done := c.charge(s, keyword)
		name, err := c.nameRule(c.texts.and(class.names, undeclared), x)
		done()
		if err != nil {
			return "", errorAt(s.holder(keyword), keyword, "%v", err)
		}
		if name != "" {
			members = append(members, join(name, literal(x.keyEnd), x.gap, rule, c.endTag(bareNameChars().gbnf()+"+")))
		}
	}
	if len(members) == 0 {
		return "", impossible(s.last(), "additionalProperties", "no further property is possible")
	}
	return c.define("other", strings.Join(members, " | ")), nil
}

// nameRule is the rule for the names in t; "" if there are none.
func (c *compiler) nameRule(t *term, x syntax) (string, error) {
	switch x.quote {
	case "":
		first := bareNameChars()
		if c.notation.EndTag != "" { // "</" starts an end tag
			first = first.without(runes("/"))
		}
		bare := c.texts.concat(c.texts.class(first), c.texts.repeat(c.texts.class(bareNameChars()), 0, unbounded))
		return c.termRule(c.texts.and(t, bare), true)
	case "'":
		t = c.texts.and(t, c.texts.without("'"))
	}
	return c.termRule(t, false)
}
