package engine

import (
	"errors"
	"slices"
)

// VocabTable is a copy of a Vocab that can be sent to another process. It has all methods
// of Vocab except Tokenize.
type VocabTable struct {
	Texts    []byte
	Offsets  []uint32 // the text of token t is Texts[Offsets[t]:Offsets[t+1]]
	Flags    []byte
	Controls []string
	Pair     []Token

	Begin, End, Last, Prefix, Suffix, Middle Token
	AddsBOS, HasLast, HasInfill              bool
}

// Bits of VocabTable.Flags.
const (
	tableControl = 1 << iota
	tableEOG
)

// NewVocabTable copies a vocabulary.
func NewVocabTable(v Vocab) *VocabTable {
	t := &VocabTable{Offsets: make([]uint32, v.Size()+1), Flags: make([]byte, v.Size()),
		Controls: v.ControlTexts(), Pair: v.PairBreak(), Begin: v.BOS(), End: v.EOS(), AddsBOS: v.AddBOS()}
	t.Last, t.HasLast = v.TextEnd()
	t.Prefix, t.Suffix, t.Middle, t.HasInfill = v.Infill()
	for token := range Token(v.Size()) {
		t.Texts = append(t.Texts, v.Piece(token, true)...)
		t.Offsets[token+1] = uint32(len(t.Texts))
		if v.IsControl(token) {
			t.Flags[token] |= tableControl
		}
		if v.IsEOG(token) {
			t.Flags[token] |= tableEOG
		}
	}
	return t
}

// Validate checks a table that came from a peer.
func (v *VocabTable) Validate() error {
	if v == nil || len(v.Offsets) != len(v.Flags)+1 || !slices.IsSorted(v.Offsets) || int(v.Offsets[len(v.Flags)]) != len(v.Texts) {
		return errors.New("the offsets of the vocabulary do not match its texts")
	}
	return nil
}

func (v *VocabTable) has(t Token) bool { return t >= 0 && int(t) < len(v.Flags) }

func (v *VocabTable) Piece(t Token, special bool) []byte {
	if !v.has(t) || !special && v.IsControl(t) {
		return nil
	}
	return slices.Clip(v.Texts[v.Offsets[t]:v.Offsets[t+1]])
}

func (v *VocabTable) Size() int              { return len(v.Flags) }
func (v *VocabTable) IsEOG(t Token) bool     { return v.has(t) && v.Flags[t]&tableEOG != 0 }
func (v *VocabTable) IsControl(t Token) bool { return v.has(t) && v.Flags[t]&tableControl != 0 }
func (v *VocabTable) BOS() Token             { return v.Begin }
func (v *VocabTable) EOS() Token             { return v.End }
func (v *VocabTable) AddBOS() bool           { return v.AddsBOS }
func (v *VocabTable) TextEnd() (Token, bool) { return v.Last, v.HasLast }
func (v *VocabTable) PairBreak() []Token     { return v.Pair }
func (v *VocabTable) ControlTexts() []string { return v.Controls }

func (v *VocabTable) Infill() (prefix, suffix, middle Token, ok bool) {
	return v.Prefix, v.Suffix, v.Middle, v.HasInfill
}
