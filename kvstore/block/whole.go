package block

import "slices"

// A whole-sequence state is everything that llama.cpp saves of a sequence, in a layout that only
// llama.cpp knows. It is stored like a checkpoint. Its size depends on the sequence, so its last
// part has a token of its own.
const (
	// LastPartToken is the token of the last part of a whole-sequence state.
	LastPartToken Token = StateToken - 1
	// WholeStateBytesMax bounds a whole-sequence state.
	WholeStateBytesMax int64 = 4 << 30
)

// WholeStateShape is the shape of the parts of a whole-sequence state.
func WholeStateShape() Shape {
	return Shape{Layers: []Layer{{K: Row{Type: Opaque, Values: RowBytesMax}, V: Row{Type: Opaque}}}}
}

// LastPart is the id of the part that ends a whole-sequence state after a block or another part.
func (k Key) LastPart(parent ID) ID { return k.Next(parent, []Token{LastPartToken}) }

// WholeParts are the ids of the parts of a whole-sequence state at pos that has so many bytes.
func (c Checkpoints) WholeParts(pos, bytes int) []ID {
	tokens := slices.Repeat([]Token{StateToken}, max(bytes-1, 0)/RowBytesMax)
	return c.Key.Chain(c.Anchor(pos), append(tokens, LastPartToken), 1)
}

// heldWholeParts follows the parts below an anchor. It returns nil unless it reaches a last one.
func (k Key) heldWholeParts(anchor ID, holds func(ID) bool) (parts []ID) {
	for parent := anchor; len(parts) < int(WholeStateBytesMax/RowBytesMax); {
		if last := k.LastPart(parent); holds(last) {
			return append(parts, last)
		}
		parent = k.NextPart(parent)
		if !holds(parent) {
			break
		}
		parts = append(parts, parent)
	}
	return nil
}
