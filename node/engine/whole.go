package engine

import (
	"encoding/binary"
	"fmt"
	"slices"

	"tandem/kvstore/block"
)

// WholeStates estimates the size of what a SequenceSaver exports. It is zero for other backends.
type WholeStates struct{ Bytes, TokenBytes int }

// Used reports whether the prefix cache of the model consists of whole-sequence states.
func (w WholeStates) Used() bool { return w.Bytes > 0 }

// At is the estimate for a sequence of so many tokens. Sliding windows make the real size smaller.
func (w WholeStates) At(tokens int) int { return w.Bytes + tokens*w.TokenBytes }

// SequenceSaver is a Backend that cannot move rows, but can save a sequence as a whole, in a layout
// that only it knows. See Info.Whole.
type SequenceSaver interface {
	// AppendSequence appends all of seq to dst. It returns nil if seq has more than limit bytes.
	AppendSequence(dst []byte, seq SeqID, limit int) ([]byte, error)
	// ImportSequence replaces seq by an exported sequence of so many tokens, none of which can be
	// removed afterwards except all. After an error seq is empty.
	ImportSequence(seq SeqID, tokens int, state []byte) error
}

const (
	// wholeGrowth is the fraction, as a divisor, by which a conversation must grow before its state
	// is stored again. All its states together are then at most 9 times as large as the last one,
	// and a restart loses at most a ninth of its tokens.
	wholeGrowth = 8
	// wholeLengthBytes precede a stored state and give its length, since the last part is padded.
	wholeLengthBytes = 8
)

// wholeDue reports whether the state of s is worth storing at a stop.
func (e *Engine) wholeDue(s *Sequence, at stop) bool {
	p := &s.checkpoints
	switch {
	case at.local || s.states == nil || at.pos < p.block || at.pos <= p.stored:
		return false
	case s.awaited() || at.resumes:
		return true
	}
	return at.pos >= p.stored+p.stored/wholeGrowth
}

// saveWhole adds the state of s to a snapshot. All states that wait for the store stay within the
// limit together.
func (e *Engine) saveWhole(s *Sequence, snap *snapshot) {
	room := e.config.WholeStateLimit
	for _, en := range e.cache.entries {
		for _, other := range en.snapshots {
			room -= len(other.whole)
		}
	}
	state, err := e.cache.saver.AppendSequence(make([]byte, wholeLengthBytes), s.entry.id, room-wholeLengthBytes)
	if err != nil {
		e.config.Hooks.KVFailed(s.label, err)
	}
	if state == nil {
		return
	}
	binary.LittleEndian.PutUint64(state, uint64(len(state)-wholeLengthBytes))
	snap.whole = state
	s.checkpoints.stored = snap.pos
}

// awaitsWhole reports whether the state of another sequence than s is arriving. They take turns,
// which bounds their memory.
func (e *Engine) awaitsWhole(s *Sequence) bool {
	return e.cache.saver != nil && slices.ContainsFunc(e.running, func(other *Sequence) bool {
		arrival := other.checkpoints.arrival
		return other != s && arrival != nil && arrival.whole != nil
	})
}

// receiveWhole adds a part to the state that is arriving. The first part gives the length.
func (p *checkpointPlan) receiveWhole(part []byte) error {
	if p.arrival.whole == nil {
		length := binary.LittleEndian.Uint64(part)
		if length == 0 || length > uint64(block.WholeStateBytesMax) {
			return fmt.Errorf("a stored state claims to have %d bytes", length)
		}
		p.arrival.whole = make([]byte, length)
		part = part[wholeLengthBytes:]
	}
	p.arrived += copy(p.arrival.whole[p.arrived:], part)
	return nil
}

// importWhole gives an entry the state that has arrived, and turns that into a local snapshot.
func (c *cache) importWhole(en *entry, snap *snapshot) error {
	state := snap.whole
	snap.forgetWhole()
	if err := c.saver.ImportSequence(en.id, snap.pos, state); err != nil {
		return err
	}
	en.floor = snap.pos
	return c.fillSnapshot(en, snap)
}
