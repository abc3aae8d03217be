package engine

import "slices"

// In a unified cache every step also reads the rows of idle conversations. Both that and a restore
// cost in proportion to the rows, so the two are compared in the number of such reads.
const (
	// restoreReads is the ratio of a GPU's memory bandwidth, some 500 GB/s, to that of a restore from RAM.
	restoreReads = 128
	// gapReads usually follow the shedding, until the backend closes the gap that the rows leave.
	gapReads = 16
	// promptTokensPerRead attend to a row in the time that it takes to read it.
	promptTokensPerRead = 10
	// Idle rows always stay while they are at most an idleShare-th of the weights.
	idleShare = 50
)

// chargeIdleRows adds a step of so many tokens to the cost of each idle entry.
func (c *cache) chargeIdleRows(tokens int) {
	for _, en := range c.entries {
		if en.owner == nil {
			en.idleReads += max(1, tokens/promptTokensPerRead)
		}
	}
}

// shedIdleRows leaves an idle conversation to the prefix cache once it has slowed the others as much
// as its restore will take. Prompts that are still to be computed count in advance. A whole-sequence
// state lacks the latest turns, so such a model keeps its conversations.
func (e *Engine) shedIdleRows() {
	c := &e.cache
	if !e.info.Unified || c.saver != nil || e.background() || !slices.ContainsFunc(e.running, func(s *Sequence) bool { return s.entry != nil }) {
		return
	}
	ahead := gapReads
	for _, s := range e.running {
		if s.ready() {
			ahead += s.pending() / promptTokensPerRead
		}
	}
	allowed := int(e.info.SizeBytes/idleShare) / max(e.info.KV.Bytes(), 1)
	sheddable := func(en *entry) bool { return en.stored && en.backlog == nil && en.idleReads+ahead >= restoreReads }
	for e.demand(e.running, 0, sheddable)-e.demand(e.running, 0, noEntry) > allowed {
		var largest *entry
		for _, en := range c.entries {
			if en.owner == nil && sheddable(en) && (largest == nil || c.ownRows(en) > c.ownRows(largest)) {
				largest = en
			}
		}
		c.clear(largest)
	}
}
