package grammar

import (
	"slices"
	"strconv"
	"strings"
)

// A value can be required to fail a schema: that of not, that of if in the else branch,
// and the other branches of oneOf. Usually nothing that the grammar generates satisfies
// that schema anyway (disjoint.go). Otherwise the grammar gets one alternative per keyword
// that the value can violate. Omitting an alternative loses valid instances but never
// admits an invalid one.

// negation is a schema that a value must not satisfy.
type negation struct {
	schema *value
	origin *value // the argument of the keyword that demands it
}

// negate compiles k, whose merged schemas are s, with its i-th negation multiplied out.
func (c *compiler) negate(k *conjunction, s *spec, i int) (string, error) {
	n, omitted := k.nots[i], c.omitted
	violations, err := c.violations(s, n)
	if err != nil {
		return "", err
	}
	var rules []string
	for _, violation := range violations {
		if err := c.expand(n.origin); err != nil {
			return "", err
		}
		branch := k.clone()
		branch.nots = slices.Delete(branch.nots, i, i+1)
		rule, err := c.with(branch, violation)
		switch {
		case isImpossible(err):
		case err != nil:
			return "", err
		case !slices.Contains(rules, rule):
			rules = append(rules, rule)
		}
	}
	switch {
	case len(rules) > 0:
		return strings.Join(rules, " | "), nil
	case n.schema == n.origin && c.omitted > omitted:
		return "", errorAt(n.origin.parent, n.origin.key, "negating this schema is not supported")
	case c.relaxing:
		c.expansions[n.origin]++ // makes it a candidate for relaxation
	}
	return "", impossible(n.origin.parent, n.origin.key, "it excludes every value")
}

// violationSet collects schemas, each of which implies that a negated schema fails.
type violationSet struct {
	*compiler
	s       *spec
	keyword *value // negation.origin
	schemas []*value
}

// violationKey identifies a derived schema, so that a recursive schema leads back to a
// conjunction that is already known.
type violationKey struct {
	origin, arg *value
	detail      string
}

func (w *violationSet) offer(arg *value, detail string, f filter, fields ...field) {
	if f.types&w.s.types == 0 {
		return
	}
	key := violationKey{w.keyword, arg, detail}
	if w.violated[key] == nil {
		w.violated[key] = w.derive(w.keyword, fields...)
		w.violated[key].filter = &f
	}
	w.schemas = append(w.schemas, w.violated[key])
}

func (w *violationSet) not(schema *value) *value { return w.derive(w.keyword, field{"not", schema}) }

func (c *compiler) violations(s *spec, n negation) ([]*value, error) {
	negated, err := c.flatten(n.schema)
	if err != nil {
		return nil, err
	}
	w := &violationSet{compiler: c, s: s, keyword: n.origin}
	for _, v := range negated.schemas {
		if slices.Contains(s.schemas, v) || c.shadowed(v) {
			continue
		}
		if err := w.ofSchema(v); err != nil {
			return nil, err
		}
	}
	for _, list := range negated.choices {
		none := arrayOf()
		for _, branch := range list.items {
			none.items = append(none.items, w.not(branch))
		}
		w.offer(list, "none", filter{types: typeAny}, field{"allOf", none})
	}
	for _, inner := range negated.nots {
		w.offer(inner.schema, "holds", filter{types: typeAny}, field{"allOf", arrayOf(inner.schema)})
	}
	return w.schemas, nil
}

// shadowed reports whether validators ignore v's keywords: up to draft 7, those next to $ref.
func (c *compiler) shadowed(v *value) bool {
	draft := c.root.get("$schema")
	return draft != nil && v.get("$ref") != nil && strings.Contains(draft.text, "draft-0")
}

func (w *violationSet) ofSchema(v *value) error {
	own, err := w.alone(v)
	if isImpossible(err) {
		w.offer(v, "always", filter{types: typeAny})
		return nil
	}
	if err != nil {
		return err
	}
	w.offer(v, "type", filter{types: typeAny &^ own.types})
	if own.hasEnum {
		w.offer(v, "enum", filter{types: own.types, notValues: own.enum})
	}
	for _, pattern := range own.text.patterns {
		w.offer(pattern, "pattern", filter{types: typeString, notPattern: pattern})
	}
	w.ofCount(v, own.text.countSpec, typeString, "Length")
	w.ofCount(v, own.array, typeArray, "Items")
	w.ofBound(v, own.number.min, own.number.exclusiveMin, "maximum", "exclusiveMaximum")
	w.ofBound(v, own.number.max, own.number.exclusiveMax, "minimum", "exclusiveMinimum")
	for i, keyword := range v.keys {
		switch keyword {
		case "format", "multipleOf", "uniqueItems", "contains", "minProperties", "maxProperties", "propertyNames",
			"unevaluatedProperties", "unevaluatedItems", "$dynamicRef", "$recursiveRef":
			w.omitted++
		default:
			if v.items[i].ignored {
				w.omitted++
			}
		}
	}
	if err := w.ofItems(v); err != nil || w.s.types&own.types&typeObject == 0 {
		return err
	}
	return w.ofProperties(v)
}

func integerOf(n int64) *value { return &value{kind: kindNumber, text: strconv.FormatInt(n, 10)} }

func (w *violationSet) ofCount(v *value, bounds countSpec, t typeSet, noun string) {
	if bounds.min > 0 {
		w.offer(v, "min"+noun, filter{types: t}, field{"max" + noun, integerOf(bounds.min - 1)})
	}
	if bounds.max != unbounded {
		w.offer(v, "max"+noun, filter{types: t}, field{"min" + noun, integerOf(bounds.max + 1)})
	}
}

func (w *violationSet) ofBound(v *value, bound *decimal, exclusive bool, inclusiveOpposite, opposite string) {
	if exclusive {
		opposite = inclusiveOpposite
	}
	if bound != nil {
		w.offer(v, opposite, filter{types: typeNumber}, field{opposite, &value{kind: kindNumber, text: bound.String()}})
	}
}

// ofItems offers a mismatch at each tuple position and at the first position after them.
func (w *violationSet) ofItems(v *value) error {
	tuple, rest, err := elementSchemas(v)
	if rest != nil && rest.key != "unevaluatedItems" {
		tuple = append(slices.Clone(tuple), rest)
	}
	for i, item := range tuple[:min(len(tuple), inlineMax)] {
		prefix := append(slices.Repeat([]*value{{kind: kindTrue}}, i), w.not(item))
		w.offer(item, "item", filter{types: typeArray}, field{"minItems", integerOf(int64(i + 1))}, field{"prefixItems", arrayOf(prefix...)})
	}
	return err
}

// ofProperties offers a missing required property, or a declared one with a mismatching
// value. It never invents a property just to violate v.
func (w *violationSet) ofProperties(v *value) error {
	plan, err := w.sharedPlan(w.s)
	if err != nil {
		return err
	}
	object := filter{types: typeObject}
	err = eachRequired(v, func(name string) {
		if p := plan.property(name); p == nil || !p.required {
			w.offer(v, "absent "+name, object, absent(name))
		}
	})
	if err != nil {
		return err
	}
	for _, p := range plan.properties {
		schemas, err := w.applicable(v, p.name)
		if err != nil {
			return err
		}
		for _, schema := range schemas {
			if !slices.ContainsFunc(p.schemas, func(own *value) bool { return own.kind == kindFalse || w.equal(own, schema) }) {
				w.offer(schema, "property "+p.name, object, present(p.name), field{"properties", objectOf(field{p.name, w.not(schema)})})
			}
		}
	}
	declares := v.member("properties") != nil || v.member("patternProperties") != nil
	if other := v.get("additionalProperties"); other != nil && !declares && plan.open && len(plan.names) == 0 {
		w.offer(other, "values", object, field{"minProperties", integerOf(1)}, field{"additionalProperties", w.not(other)})
	}
	if declares && plan.open {
		w.omitted++
	}
	return w.checkSize()
}

// equal reports whether two schemas have the same text.
func (c *compiler) equal(a, b *value) bool {
	c.work--
	return a == b || a.kind == b.kind && a.text == b.text && slices.Equal(a.keys, b.keys) && slices.EqualFunc(a.items, b.items, c.equal)
}

// applyFilters adds the filters of derived schemas to s.
func (c *compiler) applyFilters(s *spec) error {
	for _, v := range s.schemas {
		f := v.filter
		if f == nil {
			continue
		}
		s.types &= f.types
		if f.notPattern != nil {
			s.text.notPatterns = append(s.text.notPatterns, f.notPattern)
		}
		for _, e := range f.notValues {
			c.exclude(s, e)
		}
		if s.types == 0 {
			return impossible(v, v.origin.key, "it excludes every value")
		}
	}
	return nil
}

func (c *compiler) exclude(s *spec, e *value) {
	if s.excluded == nil {
		s.excluded = map[string]bool{}
	}
	s.excluded[c.identity(e)] = true
	switch {
	case s.hasEnum || e.kind == kindTrue || e.kind == kindFalse:
	case e.kind == kindString:
		s.text.notValues = append(s.text.notValues, e.text)
	case e.kind == kindNumber:
		if d, err := parseDecimal(e.text); err == nil {
			s.notNumbers = append(s.notNumbers, d)
		}
	default:
		s.types &^= typeOf(e)
		c.omitted++
	}
}

// typeOf is the type of a JSON value.
func typeOf(v *value) typeSet {
	return [...]typeSet{kindNull: typeNull, kindFalse: typeBoolean, kindTrue: typeBoolean, kindNumber: typeNumber,
		kindString: typeString, kindArray: typeArray, kindObject: typeObject}[v.kind]
}
