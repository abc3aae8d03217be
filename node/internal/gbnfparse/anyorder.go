package gbnfparse

import "strings"

// AnyOrderPrefix begins a comment that redefines a rule as a list of members in any order:
//
//	#any-order name ::= (opening) (separator) (required) (required) (optional)? (other)*
//
// The list has at least one member. The opening precedes each member, and the separator stands
// between two. A required member occurs once, an optional one at most once, and one with a star
// any number of times.
//
// Plain GBNF needs a rule per subset of the members to say this. Readers that skip the comment,
// such as older nodes, use the rule's ordinary definition.
const AnyOrderPrefix = "#any-order "

// AnyOrderSource returns the definitions in the any-order comments of src, as input for Parse.
func AnyOrderSource(src string) string {
	var definitions strings.Builder
	for line := range strings.Lines(src) {
		if definition, ok := strings.CutPrefix(line, AnyOrderPrefix); ok {
			definitions.WriteString(definition)
		}
	}
	return definitions.String()
}
