package grammar

import "slices"

// disjoint reports whether no value generated for s satisfies schema. False means that no
// proof was found. If s is final, the proof may use what the grammar never generates:
// undeclared properties, and types that no keyword hints at.
func (c *compiler) disjoint(s *spec, schema *value, depth int) bool {
	if c.work--; c.work < 0 || depth > proofDepth {
		return false
	}
	other, err := c.flatten(schema)
	if err != nil {
		return false
	}
	if other.never != nil || slices.ContainsFunc(other.schemas, func(v *value) bool { return c.rejects(s, v, depth) }) {
		return true
	}
	return slices.ContainsFunc(other.choices, func(list *value) bool {
		return !slices.ContainsFunc(list.items, func(branch *value) bool { return !c.disjoint(s, branch, depth+1) })
	})
}

// rejects is disjoint for v's own keywords.
func (c *compiler) rejects(s *spec, v *value, depth int) bool {
	own, err := c.alone(v)
	if err != nil || c.shadowed(v) {
		return false
	}
	if s.hasEnum {
		return !slices.ContainsFunc(s.enum, func(e *value) bool {
			if own.hasEnum && !own.listed[c.identity(e)] {
				return false
			}
			ok, err := c.allows(own, e)
			return ok || err != nil
		})
	}
	common := s.declared & own.types
	if s.final {
		common &= s.types
	}
	return common == 0 || common == typeObject && c.rejectsObjects(s, v, depth)
}

func (c *compiler) rejectsObjects(s *spec, v *value, depth int) bool {
	plan, err := c.sharedPlan(s)
	if err != nil {
		return false
	}
	required, missing := map[string]bool{}, false
	err = eachRequired(v, func(name string) {
		c.work--
		required[name] = true
		if p := plan.property(name); p != nil {
			missing = missing || slices.ContainsFunc(p.schemas, func(v *value) bool { return v.kind == kindFalse })
		} else {
			missing = missing || s.final && !plan.open && len(plan.patterns) == 0
		}
	})
	if err != nil || missing {
		return err == nil
	}
	c.work -= len(plan.properties) / 8
	return slices.ContainsFunc(plan.properties, func(p property) bool {
		if !p.required && !required[p.name] {
			return false
		}
		schemas, err := c.applicable(v, p.name)
		if err != nil || len(schemas) == 0 {
			return false
		}
		k, err := c.conjoin(p.schemas...)
		if err != nil {
			return false
		}
		child, err := c.merge(k.schemas)
		if err != nil {
			return isImpossible(err)
		}
		child.final = s.final && len(k.choices)+len(k.nots) == 0
		return slices.ContainsFunc(schemas, func(schema *value) bool { return c.disjoint(child, schema, depth+1) })
	})
}

// flatten is the conjunction of one schema. Callers must not modify it.
func (c *compiler) flatten(schema *value) (*conjunction, error) {
	if k, ok := c.flattened[schema]; ok {
		return k, nil
	}
	k, err := c.conjoin(schema)
	if err == nil {
		c.flattened[schema] = k
	}
	return k, err
}

// alone is v's own keywords as a validator reads them: no type is inferred, and format is
// an annotation. Callers must not modify it.
func (c *compiler) alone(v *value) (*spec, error) {
	if s, ok := c.specs[v]; ok {
		return s, nil
	}
	loose := c.loose
	c.loose = true
	s, err := c.merge([]*value{v})
	c.loose = loose
	if err != nil {
		return nil, err
	}
	s.types = s.declared
	if s.hasEnum {
		var types typeSet
		s.listed = map[string]bool{}
		for _, e := range s.enum {
			types |= typeOf(e)
			s.listed[c.identity(e)] = true
		}
		s.types &= types
	}
	c.specs[v] = s
	return s, nil
}

// sharedPlan is planObject for callers that do not modify the plan.
func (c *compiler) sharedPlan(s *spec) (*objectPlan, error) {
	if s.plan == nil {
		plan, err := c.planObject(s)
		if err != nil {
			return nil, err
		}
		s.plan = plan
	}
	return s.plan, nil
}
