package routing

import (
	"encoding/binary"
	"slices"

	"tandem/cluster/member"
	"tandem/kvstore/block"
	"tandem/scheduler"
)

const (
	// marksKept is how many marks of each server are kept, at least: about two million tokens.
	marksKept = 1 << 13
	// popularBranches is how many prompts must have continued a prefix for it to be popular. The turns of
	// one conversation each continue another.
	popularBranches = 3
	branchesMax     = 1 << 12
	// MarkBlockTokens is the size of the blocks of BlocksOf.
	MarkBlockTokens = 64
)

// Mark is a place in a prompt. Its hash covers the tenant and everything before it.
type Mark struct {
	Hash   uint64
	Tokens int
}

// Longer returns the later of two marks of a prompt.
func Longer(a, b Mark) Mark {
	if b.Tokens > a.Tokens {
		return b
	}
	return a
}

// Holding says that a node has a prompt up to the mark, for a request with blocks of one token.
func (m Mark) Holding(node member.ID) scheduler.Holding {
	return scheduler.Holding{Node: node, Run: m.Tokens, Resident: m.Tokens}
}

// Cached predicts the last of a prompt's marks that a server has. reported are hashes that other entry
// nodes have sent there.
func (t *Table) Cached(r Replica, marks []Mark, reported []uint64) Mark {
	p := &t.read(r).prefixes
	for _, m := range slices.Backward(marks) {
		if p.recent[m.Hash] || p.older[m.Hash] || slices.Contains(reported, m.Hash) {
			return m
		}
	}
	return Mark{}
}

// BlocksOf names the full blocks of a prompt after the marks at which they end or are contained.
func BlocksOf(marks []Mark) (blocks []block.ID) {
	for _, m := range marks {
		for (len(blocks)+1)*MarkBlockTokens <= m.Tokens {
			var id block.ID
			binary.LittleEndian.PutUint64(id[:], m.Hash)
			binary.LittleEndian.PutUint64(id[8:], uint64(len(blocks)))
			blocks = append(blocks, id)
		}
	}
	return blocks
}

// prefixes remembers the marks of the prompts that were sent to a server, as a prediction of its
// prefix cache. The half that was not used for longest is dropped when it is full.
type prefixes struct{ recent, older map[uint64]bool }

func (p *prefixes) add(marks []Mark) {
	for _, m := range marks {
		if p.recent == nil || len(p.recent) >= marksKept {
			p.older = p.recent
			p.recent = map[uint64]bool{}
		}
		p.recent[m.Hash] = true
	}
}

func (p *prefixes) remove(marks []Mark) {
	for _, m := range marks {
		delete(p.recent, m.Hash)
		delete(p.older, m.Hash)
	}
}

// branches counts how often each mark was the longest known prefix of a new prompt.
type branches map[uint64]int

func (b *branches) add(longest Mark) {
	if *b == nil || len(*b) >= branchesMax { // popular prefixes soon count again
		*b = branches{}
	}
	(*b)[longest.Hash]++
}

// popular returns the last mark with which many conversations begin, such as the end of a system prompt.
func (b branches) popular(marks []Mark) Mark {
	for _, m := range slices.Backward(marks) {
		if b[m.Hash] >= popularBranches {
			return m
		}
	}
	return Mark{}
}
