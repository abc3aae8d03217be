package contract

// EmbeddedEngine is the name of the engine in the binary.
const EmbeddedEngine = "embedded"

// UnsupportedError says why this node has no engine for a model, and the remedy.
type UnsupportedError struct{ Reason string }

func (e *UnsupportedError) Error() string { return e.Reason }

// ErrNoText refuses to generate with a model that only embeds or reranks.
func ErrNoText(model string) error {
	return BadRequest("model", "model %q generates no text; use /v1/embeddings, /v1/rerank if it is a reranker, or another model", model)
}
