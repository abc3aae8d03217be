package engine

// Checkpointer is a Backend whose Info.StateBytes is not 0. A state has that many bytes of
// little-endian float32 values and nothing else, so it can be verified like KV rows.
//
// Its Import also accepts a from before the end of seq, and drops the rows from there on.
// If it has attention layers, a Copy of a whole sequence includes the state. With
// Info.SharesPrefixes it can also copy fewer rows, after which ImportState must follow.
type Checkpointer interface {
	// ExportState writes the recurrent state of seq after its last position to dst.
	ExportState(seq SeqID, dst []byte) error
	// ImportState sets the state of seq to the one that was exported after so many tokens.
	// The attention rows of those tokens must be there, resident or imported; later rows
	// are dropped. After an error seq is empty.
	ImportState(seq SeqID, tokens int, state []byte) error
}

// OpaqueCheckpointer is a Checkpointer whose states have an unknown layout and a varying size. A
// state can only rewind the sequence that it came from. The prefix cache needs a SequenceSaver.
type OpaqueCheckpointer interface {
	// StateSize is the size of what ExportState would write now, in bytes.
	StateSize(seq SeqID) (int, error)
}

// RemoteCheckpointer is a Checkpointer whose states stay elsewhere. It exports and imports
// references of TicketBytes instead.
type RemoteCheckpointer interface{ TicketBytes() int }

// CheckpointStream is a BlockStream for a model with recurrent state. Such a model resumes
// only at a checkpoint: the rows of a prefix and the state after it.
//
// A checkpoint need not be at a block boundary. Its last block is then shorter, in Room and
// in Next. After the rows, Next returns the state in parts, as Rows without tokens; the last
// part may be padded.
type CheckpointStream interface {
	BlockStream
	// Checkpoint replaces Restorable. It returns the last position up to most at which Next
	// can deliver a checkpoint, or 0, and the length of the prefix whose rows are cached.
	Checkpoint(most int) (pos, shared int)
	// SaveState stores the part of c.State that starts at offset, after the rows of c.Tokens
	// were offered. It returns the offset to continue at: the same one if the store needs
	// time, and len(c.State) once the checkpoint can be found or was refused.
	SaveState(c Checkpoint, offset int) (next int)
}

// Checkpoint is the recurrent state after some tokens.
type Checkpoint struct {
	Tokens []Token
	State  []byte // a whole-sequence state begins with the length of its rest, as a little-endian uint64
	// Transient checkpoints are superseded by those of later turns of the conversation.
	Transient bool
}
