package engine

// Media is one image of a prompt. Its rows appear in token lists as negative placeholders
// that are derived from its digest.
type Media struct {
	Digest        [32]byte
	From, To      int // its positions in the prompt
	Width, Height int
	RGB           []byte
}

// BatchMedia is an image of one sequence of a batch.
type BatchMedia struct {
	Seq   SeqID
	Media *Media
}
