package alias

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
)

// Capabilities returns those that an alias offers while current answers for it.
func Capabilities(current contract.Model, members []string, known []contract.Model) []string {
	offered := slices.Clone(current.Capabilities)
	for _, capability := range contract.AliasCapabilities {
		has := func(member string) bool {
			m, _ := lookUp(member, known)
			return slices.Contains(m.Capabilities, capability)
		}
		if !slices.Contains(offered, capability) && slices.ContainsFunc(members, has) {
			offered = append(offered, capability)
		}
	}
	return offered
}

func lookUp(name string, known []contract.Model) (contract.Model, bool) {
	i := slices.IndexFunc(known, func(m contract.Model) bool { return catalog.SameName(m.Name, name) })
	if i < 0 {
		return contract.Model{}, false
	}
	return known[i], true
}

// LimitsOf reads the limits of a model on tandem's own engines, which list all its capabilities.
func LimitsOf(m contract.Model) contract.Limits {
	limits := contract.Limits{Context: m.ContextLength}
	for _, capability := range contract.AliasCapabilities {
		if len(m.Capabilities) > 0 && !slices.Contains(m.Capabilities, capability) {
			limits.Lacks = append(limits.Lacks, capability)
		}
	}
	return limits
}

// compare records in each option how its model meets the needs of a request. A model of which
// nothing is known is taken to meet them.
func (as *Aliases) compare(ctx context.Context, options []option, needs contract.Needs) {
	if len(options) == 1 {
		return
	}
	known, _ := as.models.List(ctx) // if the store fails, the attempts report that
	for i := range options {
		var replicas []contract.Limits
		if m, ok := lookUp(options[i].model, known); ok {
			replicas = as.models.Limits(ctx, m)
		}
		options[i].compare(replicas, needs)
	}
}

// compare takes the best of the model's replicas, since a request is placed on one that can serve it.
func (o *option) compare(replicas []contract.Limits, needs contract.Needs) {
	for _, capability := range needs.Capabilities {
		mayHave := func(l contract.Limits) bool { return !slices.Contains(l.Lacks, capability) }
		if len(replicas) > 0 && !slices.ContainsFunc(replicas, mayHave) {
			o.lacks = append(o.lacks, capability)
		}
	}
	if o.lacks != nil {
		o.why = cmp.Or(o.why, "it lacks the capability "+strings.Join(o.lacks, " and "))
	}
	for _, l := range replicas {
		if l.Context == 0 {
			o.context = 0
			break
		}
		o.context = max(o.context, l.Context)
	}
	if needs.Context > 0 && (o.context == 0 || o.context > needs.Context) {
		o.context = needs.Context
	}
}

// losses counts the parts of the request that the model would not see: its images and its tools.
func (o option) losses() int {
	n := len(o.lacks)
	if slices.Contains(o.lacks, contract.ThinkingCapability) {
		n--
	}
	return n
}

// mayHoldMore reports whether a model may take a prompt that is too long for another, and lose no
// more of it. Their tokenizers are assumed to be about as dense.
func (o option) mayHoldMore(other option) bool {
	larger := o.context == 0 || other.context == 0 || o.context > other.context
	return larger && !o.tooSmall && o.rank != unavailable && o.losses() <= other.losses()
}

// optional returns what a model lacks of the capabilities that the alias offers through its others.
func optional(o option, options []option) (capabilities []string) {
	for _, capability := range o.lacks {
		if slices.ContainsFunc(options, func(other option) bool { return !slices.Contains(other.lacks, capability) }) {
			capabilities = append(capabilities, capability)
		}
	}
	return capabilities
}
