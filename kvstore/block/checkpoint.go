package block

import (
	"slices"

	"github.com/zeebo/blake3"
)

// A checkpoint of recurrent state is a chain of parts below the block at which it was taken.
// A part is a block whose only token is StateToken and whose payload is a slice of the state.
const (
	// StateToken is beyond every vocabulary and below the ids of placeholders.
	StateToken Token = placeholderBase - 1
	// StateBytesMax bounds a state. Those of known models have up to about 400 MiB.
	StateBytesMax = 1 << 30

	placeholderBase = 1 << 30
	purposeState    = "tandem kv state 1"
)

// storedToken maps a negative placeholder, such as that of an image, to a valid token id.
func storedToken(t Token) Token {
	if t < 0 {
		return Token(uint32(t) >> 1)
	}
	return t
}

// StoredTokens returns tokens as a Header lists them, without negative placeholders. Both
// forms give the same ids. It copies the tokens only if they differ.
func StoredTokens(tokens []Token) []Token {
	if !slices.ContainsFunc(tokens, func(t Token) bool { return t < 0 }) {
		return tokens
	}
	stored := make([]Token, len(tokens))
	for i, t := range tokens {
		stored[i] = storedToken(t)
	}
	return stored
}

// StateShape is the shape of the parts of a state. The last part is padded with zeros.
func StateShape(stateBytes int) Shape {
	return Shape{Layers: []Layer{{K: Row{Type: F32, Values: min(stateBytes, RowBytesMax) / 4}, V: Row{Type: F32}}}}
}

// StateFingerprint is the fingerprint of the parts that belong to a model's blocks.
func StateFingerprint(model Fingerprint) Fingerprint {
	return blake3.Sum256(appendBytes(appendString(nil, tagPurpose, purposeState), 1, model[:]))
}

// NextPart is the id of the part that follows a block or another part.
func (k Key) NextPart(parent ID) ID { return k.Next(parent, []Token{StateToken}) }

// IsPart reports whether the block is part of a checkpoint.
func (h Header) IsPart() bool {
	return len(h.Tokens) == 1 && (h.Tokens[0] == StateToken || h.Tokens[0] == LastPartToken)
}

// Checkpoints names the checkpoints of one prompt.
type Checkpoints struct {
	Key         Key
	Tokens      []Token
	Blocks      []ID // the Chain of Tokens
	BlockTokens int
	StateBytes  int
	Whole       bool // they are whole-sequence states, for which Parts and Suffix do not apply
}

// Anchor is the id of the block that ends at pos, which is at least BlockTokens. It is a
// short block unless pos is a block boundary.
func (c Checkpoints) Anchor(pos int) ID {
	full := c.Blocks[pos/c.BlockTokens-1]
	if tail := pos % c.BlockTokens; tail > 0 {
		return c.Key.Next(full, c.Tokens[pos-tail:pos])
	}
	return full
}

// Parts are the ids of the parts of the checkpoint at pos.
func (c Checkpoints) Parts(pos int) []ID {
	n := (min(c.StateBytes, StateBytesMax) + RowBytesMax - 1) / RowBytesMax
	return c.Key.Chain(c.Anchor(pos), slices.Repeat([]Token{StateToken}, n), 1)
}

// Suffix is what the checkpoint at pos needs after its full blocks: the short block, if
// any, and the parts.
func (c Checkpoints) Suffix(pos int) []ID { return c.WithShortBlock(pos, c.Parts(pos)) }

// WithShortBlock puts the anchor of the checkpoint at pos before its parts, unless it is a full block.
func (c Checkpoints) WithShortBlock(pos int, parts []ID) []ID {
	if pos%c.BlockTokens == 0 {
		return parts
	}
	return append([]ID{c.Anchor(pos)}, parts...)
}

// HeldParts returns the parts of the checkpoint at pos if a store holds them all and its short
// block, and otherwise nil.
func (c Checkpoints) HeldParts(pos int, holds func(ID) bool) (parts []ID) {
	if anchor := c.Anchor(pos); c.Whole {
		parts = c.Key.heldWholeParts(anchor, holds)
	} else if holds(c.Key.NextPart(anchor)) {
		parts = c.Parts(pos)
	}
	if parts == nil || slices.ContainsFunc(c.WithShortBlock(pos, parts), func(id ID) bool { return !holds(id) }) {
		return nil
	}
	return parts
}

// Latest is the last position up to most with a complete checkpoint in a store that has the
// first run blocks; 0 if there is none. Positions between block boundaries are tried only
// near the end of the run, where an earlier prompt or response has ended.
func (c Checkpoints) Latest(run, most int, holds func(ID) bool) int {
	size := c.BlockTokens
	for pos := min(most, len(c.Tokens), (run+1)*size-1); pos >= size; pos-- {
		if pos < (run-1)*size {
			pos -= pos % size
		}
		if c.HeldParts(pos, holds) != nil {
			return pos
		}
	}
	return 0
}
