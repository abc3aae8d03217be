package fleet

import (
	"cmp"
	"slices"
	"time"

	"tandem/cluster/member"
	"tandem/internal/routing"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// promptBlocks are the block ids of a prompt in each KV format of the cluster.
type promptBlocks struct {
	best   []block.ID // in the format with the longest cached prefix
	whole  bool       // that format has whole-sequence states
	others [][]block.ID
	own    map[member.ID][]block.ID // of the nodes with another format than the best
}

// on returns the blocks that a node would cache.
func (p promptBlocks) on(node member.ID) []block.ID {
	if chain, differs := p.own[node]; differs {
		return chain
	}
	return p.best
}

// turnLocked finds the conversation of a prompt. A model that was never loaded has no KV format yet, but
// its first load decides where the later turns run.
func (rt *Router) turnLocked(m reports.Target, tenant string, tokens []engine.Token, p promptBlocks, blockTokens int, now time.Time) routing.Turn {
	if p.best == nil && rt.cache != nil {
		key := rt.cache.Key
		blockTokens = routing.MarkBlockTokens
		p.best = key.Chain(key.Root(block.Fingerprint{}, tenant), tokens, blockTokens)
	}
	return rt.mu.replicas.Turn(m.Key(), p.best, blockTokens, len(tokens), now, p.others...)
}

// formatMatch is what the nodes have cached of a prompt in one KV format.
type formatMatch struct {
	*reports.ModelLoad
	chain    []block.ID
	holdings []scheduler.Holding
	tokens   int // of the longest prefix that a node has announced
}

// matchLocked fills in which nodes have cached a prefix of the prompt. Sizes are those of the KV format
// with the longest cached prefix.
func (rt *Router) matchLocked(m reports.Target, tenant string, tokens []engine.Token, r *scheduler.Request, now time.Time) (p promptBlocks) {
	if rt.cache == nil {
		return p
	}
	var matches []formatMatch
	for _, l := range rt.kvFormatsLocked(m) {
		key := rt.cache.Key
		match := formatMatch{ModelLoad: l, chain: key.Chain(key.Root(l.Fingerprint, tenant), tokens, l.BlockTokens)}
		match.holdings = rt.restorableLocked(block.Checkpoints{Key: key, Tokens: tokens, Blocks: match.chain, BlockTokens: l.BlockTokens,
			StateBytes: l.StateBytes, Whole: l.WholeTokenBytes > 0}, now)
		for _, h := range match.holdings {
			match.tokens = max(match.tokens, (h.Run-h.Predicted)*l.BlockTokens)
		}
		matches = append(matches, match)
	}
	if matches == nil {
		return p
	}
	slices.SortStableFunc(matches, func(a, b formatMatch) int { return cmp.Compare(b.tokens, a.tokens) })
	best := matches[0]
	r.Holdings = best.holdings
	r.BlockTokens = best.BlockTokens
	r.BytesPerToken = best.KVBytes
	r.StateBytes = max(best.StateBytes+len(tokens)*best.WholeTokenBytes, 0)
	p = promptBlocks{best: best.chain, whole: best.WholeTokenBytes > 0, own: map[member.ID][]block.ID{}}
	for _, other := range matches[1:] {
		p.others = append(p.others, other.chain)
		rt.addFormatLocked(m, other, r, p.own)
	}
	return p
}

// addFormatLocked gives the nodes that use a further KV format the holdings of that format.
func (rt *Router) addFormatLocked(m reports.Target, format formatMatch, r *scheduler.Request, own map[member.ID][]block.ID) {
	for id, v := range rt.mu.views {
		if l := v.model(m, id == member.ID(rt.env.ID)); l == nil || l.Fingerprint != format.Fingerprint {
			continue
		}
		own[id] = format.chain
		isOfNode := func(h scheduler.Holding) bool { return h.Node == id }
		if i := slices.IndexFunc(format.holdings, isOfNode); i >= 0 {
			r.Holdings = append(slices.DeleteFunc(r.Holdings, isOfNode), resized(format.holdings[i], format.BlockTokens, r.BlockTokens))
		}
	}
}

// resized counts a holding in blocks of another size.
func resized(h scheduler.Holding, fromTokens, toTokens int) scheduler.Holding {
	for _, blocks := range []*int{&h.Run, &h.Resident, &h.RAM, &h.Disk, &h.FromRAM, &h.FromDisk, &h.Predicted} {
		*blocks = *blocks * fromTokens / toTokens
	}
	return h
}

// Roots returns the ids that a tenant's blocks of a model follow, in each KV format of the cluster.
func (rt *Router) Roots(m reports.Target, tenant string) (roots []block.ID) {
	if rt.cache == nil {
		return nil
	}
	for _, own := range rt.cache.ModelStats() { // it may not be in a report yet
		if own.Name == m.Name {
			roots = append(roots, rt.cache.Key.Root(own.Fingerprint, tenant))
		}
	}
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for _, l := range rt.kvFormatsLocked(m) {
		if root := rt.cache.Key.Root(l.Fingerprint, tenant); !slices.Contains(roots, root) {
			roots = append(roots, root)
		}
	}
	return roots
}

// kvFormatsLocked returns one report for each KV fingerprint of a model. Those of nodes that
// have it loaded come first: the others report their settings at the time they last had.
// Legacy fingerprints come last.
func (rt *Router) kvFormatsLocked(m reports.Target) (formats []*reports.ModelLoad) {
	var legacy []*reports.ModelLoad
	add := func(l *reports.ModelLoad) {
		if !slices.ContainsFunc(formats, func(o *reports.ModelLoad) bool { return o.Fingerprint == l.Fingerprint }) {
			formats = append(formats, l)
		}
	}
	for _, loaded := range []bool{true, false} {
		for id, v := range rt.mu.views {
			l := v.model(m, id == member.ID(rt.env.ID))
			if l == nil || l.Loaded != loaded || l.BlockTokens <= 0 || l.Fingerprint == (block.Fingerprint{}) {
				continue
			}
			if add(l); l.LegacyFingerprint != (block.Fingerprint{}) {
				legacy = append(legacy, &reports.ModelLoad{Fingerprint: l.LegacyFingerprint, BlockTokens: l.BlockTokens, KVBytes: l.KVBytes})
			}
		}
	}
	for _, l := range legacy {
		add(l)
	}
	return formats
}
