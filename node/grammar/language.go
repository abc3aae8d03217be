package grammar

// This file has the set operations on terms that negation, property names and unescaped
// strings need.

// not is the complement of t.
func (ts *terms) not(t *term) *term {
	switch {
	case t.op == termNot:
		return t.subs[0]
	case t == ts.none:
		return ts.all
	case t == ts.all:
		return ts.none
	}
	return ts.intern(term{op: termNot, subs: []*term{t}, nullable: !t.nullable})
}

// oneOf matches exactly the given strings.
func (ts *terms) oneOf(texts []string) *term {
	var words []*term
	for _, text := range texts {
		var chars []*term
		for _, r := range text {
			chars = append(chars, ts.class(charset{{r, r}}))
		}
		words = append(words, ts.concat(chars...))
	}
	return ts.or(words...)
}

// without matches the strings that do not contain text.
func (ts *terms) without(text string) *term {
	return ts.not(ts.concat(ts.all, ts.oneOf([]string{text}), ts.all))
}

// isEmpty reports whether t is known to match nothing.
func (ts *terms) isEmpty(t *term) bool {
	seen := map[*term]bool{t: true}
	for todo := []*term{t}; len(todo) > 0; todo = todo[1:] {
		if todo[0].nullable || len(seen) > MaxPatternStates {
			return false
		}
		for _, e := range ts.follow(todo[0]) {
			if !seen[e.next] {
				seen[e.next] = true
				todo = append(todo, e.next)
			}
		}
	}
	return ts.check() == nil
}

// pattern is parsePattern with a cache.
func (c *compiler) pattern(source string) (*term, error) {
	if t, ok := c.patterns[source]; ok {
		c.work -= 1 + len(source)/workBytes
		return t, nil
	}
	t, err := parsePattern(c.texts, source)
	if err == nil && c.work >= 0 {
		c.patterns[source] = t
	}
	return t, err
}

// language is the strings that s allows, apart from enum.
func (c *compiler) language(s *spec) (*term, error) {
	t, err := c.textTerm(s)
	if err != nil || s.text.impossible() {
		return c.texts.none, err
	}
	if t == nil {
		t = c.texts.all
	}
	return c.withLength(s, t)
}

type termRuleKey struct {
	t        *term
	verbatim bool
}

// termRule is the rule for the strings of t, verbatim or as JSON property names;
// "" if there are none.
func (c *compiler) termRule(t *term, verbatim bool) (string, error) {
	key := termRuleKey{t, verbatim}
	if rule, ok := c.termRules[key]; ok {
		return rule, nil
	}
	// GBNF cannot express NUL. Regular expression dialects disagree on line terminators,
	// so names have none.
	forbidden := "\n\r\u2028\u2029"
	if verbatim {
		forbidden = "\x00"
	}
	t = c.texts.and(t, c.texts.repeat(c.texts.class(runes(forbidden).inverted()), 0, unbounded))
	a, err := c.texts.automaton(t, MaxPatternStates)
	if err != nil || len(a.states) == 0 {
		return "", err
	}
	spell := spellings
	if verbatim {
		spell = func(set charset) []string { return []string{set.gbnf()} }
	}
	c.termRules[key] = c.automaton(a, spell)
	return c.termRules[key], nil
}
