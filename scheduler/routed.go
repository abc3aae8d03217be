package scheduler

import (
	"slices"

	"tandem/cluster/member"
	"tandem/kvstore/block"
)

// Routed is the load of the unfinished requests that the entry node sent to a model on a node, as a
// router counts it that has no load reports. Only the policy dynamo reads it.
type Routed struct {
	Requests int
	// Prefill sums the prompt tokens that were not cached at placement, each until its first token.
	Prefill int
	// Context counts the tokens of their full prompt blocks. A shared block counts once.
	Context int
	// Shared is the part of Context that the request to be placed begins with.
	Shared int
}

// Prompt is a prompt that was sent to a node.
type Prompt struct {
	Blocks      []block.ID // only full ones; the ledger keeps the slice
	BlockTokens int
	Uncached    int // tokens
}

// routes are the unfinished requests for one model on one node, oldest first.
type routes struct {
	list    []route
	context int // see Routed
}

type route struct {
	Reservation
	Prompt
}

// Route counts a prompt for Routed until Release.
func (l *Ledger) Route(r Reservation, p Prompt) {
	if l.routes[r.Node] == nil {
		l.routes[r.Node] = map[string]*routes{}
	}
	rs := l.routes[r.Node][r.Model]
	if rs == nil {
		rs = &routes{}
		l.routes[r.Node][r.Model] = rs
	}
	if len(rs.list) >= ledgerMax {
		rs.remove(0)
	}
	rs.context += rs.unshared(p)
	rs.list = append(rs.list, route{r, p})
}

// Prefilled says that a request of Route has its first token.
func (l *Ledger) Prefilled(r Reservation) {
	if rs, i := l.findRoute(r); i >= 0 {
		rs.list[i].Uncached = 0
	}
}

// Routed is the load on a node, as seen by a request with these blocks.
func (l *Ledger) Routed(node member.ID, model string, blocks []block.ID) Routed {
	rs := l.routes[node][model]
	if rs == nil {
		return Routed{}
	}
	load := Routed{Requests: len(rs.list), Context: rs.context, Shared: rs.shared(blocks)}
	for i := range rs.list {
		load.Prefill += rs.list[i].Uncached
	}
	return load
}

func (l *Ledger) endRoute(r Reservation) {
	rs, i := l.findRoute(r)
	if i < 0 {
		return
	}
	rs.remove(i)
	if len(rs.list) == 0 {
		delete(l.routes[r.Node], r.Model)
	}
}

func (l *Ledger) findRoute(r Reservation) (*routes, int) {
	rs := l.routes[r.Node][r.Model]
	if rs == nil {
		return nil, -1
	}
	return rs, slices.IndexFunc(rs.list, func(o route) bool { return o.Ticket == r.Ticket && o.At.Equal(r.At) })
}

func (rs *routes) remove(i int) {
	p := rs.list[i].Prompt
	rs.list = slices.Delete(rs.list, i, i+1)
	rs.context -= rs.unshared(p)
}

// unshared counts the tokens of the blocks of p that no listed prompt has.
func (rs *routes) unshared(p Prompt) int { return len(p.Blocks)*p.BlockTokens - rs.shared(p.Blocks) }

// shared counts the tokens of the longest prefix that a listed prompt has too.
func (rs *routes) shared(blocks []block.ID) (tokens int) {
	for i := range rs.list {
		tokens = max(tokens, commonBlocks(blocks, rs.list[i].Blocks)*rs.list[i].BlockTokens)
	}
	return tokens
}

// commonBlocks finds where two prompts part. A block's id covers all blocks before it, which allows
// a binary search.
func commonBlocks(a, b []block.ID) int {
	low, high := 0, min(len(a), len(b))
	for low < high {
		if middle := (low + high) / 2; a[middle] == b[middle] {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low
}
