package engine

import (
	"cmp"
	"errors"
	"fmt"
)

// StageOptions marks a model file as a slice of layers.
type StageOptions struct {
	Input  bool // takes activations instead of tokens
	Output bool // returns activations instead of logits
	Rank   bool // computes a share of all layers: it takes tokens, and with Output returns nothing

	// From and To, unless 0, say that the file is the whole model, of which the stock engine runs layers
	// [From, To) by cutting its graph. The file may have holes in place of the other layers.
	From, To int
}

// CutsGraph reports whether the stage runs on the model's own file.
func (s StageOptions) CutsGraph() bool { return s.To > 0 }

// Crossing describes what goes across a cut of the graph. It is zero for other stages, and at the ends of a model.
type Crossing struct {
	// Width is the values of a token. They are opaque: some are the bits of integers.
	Width int
	// Layout names the tensors, and the settings that they depend on. Two neighbours must have the same.
	Layout string
}

// Check returns an error unless a stage that takes c can follow one that sends sent.
func (c Crossing) Check(sent Crossing) error {
	if c != sent {
		return fmt.Errorf("it expects %.300q, but the previous stage sends %.300q; install the same engine on both", c.Layout, sent.Layout)
	}
	return nil
}

// StageWidths are the values of a token that DecodeStage takes and returns, if it does.
func (i *Info) StageWidths() (in, out int) {
	return cmp.Or(i.Inlet.Width, i.Embedding), cmp.Or(i.Outlet.Width, i.Embedding)
}

// ErrStagesDisagree is the error of a step that the previous stage has computed in another way.
var ErrStagesDisagree = errors.New("the previous stage has divided the step differently, or has used other KV cells")

// StageBackend is a Backend that was loaded with StageOptions.
type StageBackend interface {
	Backend
	// DecodeStage is Decode with activations: Info.StageWidths values per batch entry. in is
	// nil on the first stage, out on the last. Only the last stage reads b.Logits. Decode fails
	// on every stage, and Sample on all but the last.
	DecodeStage(b *Batch, in, out []float32) error
}

// Partial is what a rank exchanges with the others of its group, in the middle of a step.
type Partial struct {
	Layer int       // of Routes; otherwise it counts the sums of the step
	Order uint32    // a digest of the order in which the batch's entries are computed
	Rows  []float32 // Info.Embedding values each
	// Routes are the ids of the experts of all rows, and then their weights. With them, Rows are
	// the inputs of those experts. Without, Rows are partial sums, to be completed in place.
	Routes []float32
}

// RankBackend is a Backend that was loaded with StageOptions.Rank.
type RankBackend interface {
	Backend
	// DecodeRank is Decode, which calls exchange whenever it needs the other ranks, possibly on
	// another goroutine. All of them must get the same batches.
	DecodeRank(b *Batch, exchange func(*Partial) error) error
}

// Experts is the share of an expert helper. It has no state.
type Experts interface {
	// Apply replaces the inputs in p.Rows with this share of their experts' weighted sum.
	Apply(p *Partial) error
	Close()
}

// ExpertDriver is a Driver that can load the slice of an expert helper.
type ExpertDriver interface {
	LoadExperts(path string, threads int) (Experts, error)
}
