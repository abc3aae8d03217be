package engine

// StageOptions marks a model file as a slice of layers.
type StageOptions struct {
	Input  bool // takes activations instead of tokens
	Output bool // returns activations instead of logits
}

// StageBackend is a Backend that was loaded with StageOptions.
type StageBackend interface {
	Backend
	// DecodeStage is Decode with activations: Info.Embedding values per batch entry. in is
	// nil on the first stage, out on the last. Only the first stage reads the values of
	// b.Tokens, and only the last one b.Logits. Decode fails on every stage, and Sample on
	// all but the last.
	DecodeStage(b *Batch, in, out []float32) error
}
