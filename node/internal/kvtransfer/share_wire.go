package kvtransfer

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/rpc"
	"tandem/xfer"
)

// ServiceShare computes the first layers of a prompt for another node. That node closes its side of
// the stream to make the helper stop early.
const ServiceShare = "kv/share"

// ShareRequest is the order of a shared prefill.
type ShareRequest struct {
	Model       string            `json:"model"`
	Digest      string            `json:"digest"`
	Fingerprint block.Fingerprint `json:"fingerprint"`
	Build       string            `json:"build,omitempty"`
	Salt        string            `json:"salt,omitempty"`
	NoDiskCache bool              `json:"no_disk_cache,omitempty"`
	engine.Order
}

// pieceHeader precedes the bytes of a piece, or says why no more come.
type pieceHeader struct {
	Tokens int `json:"tokens,omitempty"`
	Data   int `json:"data,omitempty"`
	State  int `json:"state,omitempty"`
	PrefillResponse
}

const pieceHeaderMax = 64 << 10

// WritePiece sends a piece.
func WritePiece(w *xfer.Stream, p *engine.Piece) error {
	err := rpc.WriteJSON(w, pieceHeader{Tokens: p.Tokens, Data: len(p.Data), State: len(p.State)})
	for _, part := range [][]byte{p.Data, p.State} {
		if err == nil && len(part) > 0 {
			_, err = w.Write(part)
		}
	}
	return err
}

// readPiece fills p, and verifies its sizes and values.
func readPiece(r io.Reader, cut engine.Cut, chunk int, p *engine.Piece) error {
	var h pieceHeader
	if err := rpc.ReadJSON(r, pieceHeaderMax, &h); err != nil {
		return err
	}
	if h.Refused != "" {
		if !h.Outcome.Said() {
			h.Outcome = xfer.PullRefused
		}
		return &xfer.PullError{Outcome: h.Outcome, Err: errors.New(h.Refused)}
	}
	if h.Tokens < 0 || h.Tokens > chunk || h.Data != h.Tokens*cut.TokenBytes() || h.State != 0 && h.State != cut.StateBytes || h.Tokens+h.State == 0 {
		return &xfer.PullError{Outcome: xfer.PullMismatch, Err: fmt.Errorf("a piece has %d tokens in %d bytes and a state of %d; allowed are %d tokens of %d bytes each and a state of %d",
			h.Tokens, h.Data, h.State, chunk, cut.TokenBytes(), cut.StateBytes)}
	}
	*p = engine.Piece{Tokens: h.Tokens, Data: slices.Grow(p.Data[:0], h.Data)[:h.Data], State: make([]byte, h.State)}
	for _, part := range [][]byte{p.Data, p.State} {
		if _, err := io.ReadFull(r, part); err != nil {
			return err
		}
	}
	data := block.Shape{Layers: append(floats(cut.Width).Layers, cut.Rows.Layers...)}
	if data.HasNonFinite(p.Data, p.Tokens) || floats(h.State/4).HasNonFinite(p.State, 1) {
		return &xfer.PullError{Outcome: xfer.PullDamaged, Err: errors.New("a piece holds NaN or an infinity")}
	}
	return nil
}

func floats(n int) block.Shape {
	return block.Shape{Layers: []block.Layer{{K: block.Row{Type: block.F32, Values: n}, V: block.Row{Type: block.F32}}}}
}
