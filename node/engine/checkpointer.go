package engine

// Checkpointer is a Backend whose Info.StateBytes is not 0. A state has that many bytes of
// little-endian float32 values and nothing else, so it can be verified like KV rows.
type Checkpointer interface {
	// ExportState writes the recurrent state of seq after its last position to dst.
	ExportState(seq SeqID, dst []byte) error
	// ImportState sets the state of seq to the one that was exported after so many tokens.
	// The attention rows of those tokens must be there, resident or imported; later rows
	// are dropped. After an error seq is empty.
	ImportState(seq SeqID, tokens int, state []byte) error
}
