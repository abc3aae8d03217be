package kvcache

import (
	"slices"
	"sync"

	"tandem/kvstore/block"
	"tandem/node/engine"
)

const (
	// turnsMax bounds the turns that are remembered, and turnCheckpointsMax the checkpoints
	// of each. Forgotten ones are left to eviction.
	turnsMax           = 1024
	turnCheckpointsMax = 8
	// turnRestores is how often a conversation restores one of its own checkpoints. One that
	// is restored more often is shared, and stays.
	turnRestores = 1
)

// turns remembers the transient checkpoints of recent requests. Each turn of a conversation
// adds far more state than rows, so only those of its last two turns stay in the store.
//
// A tool step supersedes only other tool steps. Templates such as Qwen's drop the reasoning of
// all steps when the next user message arrives, so that prompt branches after the previous one.
type turns struct {
	mu sync.Mutex
	// byPrompt has the anchors of a turn's checkpoints, by the last block of its prompt that
	// later turns share.
	byPrompt map[block.ID][]block.ID
	chains   map[block.ID][]block.ID // what to delete, by anchor
	byUser   map[block.ID]bool       // the turns of byPrompt that are not tool steps
}

// add records a checkpoint of the turn with the given prompt, and returns the chains of the
// checkpoints that the turn supersedes.
func (t *turns) add(prompt []block.ID, toolStep bool, anchor block.ID, chain []block.ID) (superseded [][]block.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byPrompt == nil {
		t.byPrompt, t.chains, t.byUser = map[block.ID][]block.ID{}, map[block.ID][]block.ID{}, map[block.ID]bool{}
	}
	own, previous := prompt[len(prompt)-1], true
	for _, id := range slices.Backward(prompt[:len(prompt)-1]) {
		if t.byPrompt[id] != nil && !previous && (!toolStep || !t.byUser[id]) {
			superseded = append(superseded, t.removeLocked(id)...)
		}
		previous = previous && t.byPrompt[id] == nil
	}
	for id := range t.byPrompt {
		if len(t.byPrompt) < turnsMax {
			break
		}
		t.removeLocked(id)
	}
	if len(t.byPrompt[own]) < turnCheckpointsMax {
		t.byPrompt[own], t.chains[anchor] = append(t.byPrompt[own], anchor), chain
	}
	if !toolStep {
		t.byUser[own] = true
	}
	return superseded
}

func (t *turns) removeLocked(turn block.ID) (chains [][]block.ID) {
	for _, anchor := range t.byPrompt[turn] {
		if chain := t.chains[anchor]; chain != nil {
			chains = append(chains, chain)
		}
		delete(t.chains, anchor)
	}
	delete(t.byPrompt, turn)
	delete(t.byUser, turn)
	return chains
}

// keep exempts a checkpoint from being superseded.
func (t *turns) keep(anchor block.ID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.chains, anchor)
}

// noteTransient records a new transient checkpoint, and deletes those of earlier turns.
func (b *Sequence) noteTransient(names block.Checkpoints, pos int, parts []block.ID) {
	k, size := b.Model.cache, b.Model.BlockTokens
	shared := max(1, engine.PromptCheckpoint(len(b.Prompt), size)/size)
	if superseded := k.turns.add(b.IDs[:shared], b.ToolStep, names.Anchor(pos), names.WithShortBlock(pos, parts)); len(superseded) > 0 {
		b.spawn(func() {
			for _, chain := range superseded {
				k.Store.Retire(chain, turnRestores)
			}
		})
	}
}
