package rpc

import (
	"context"

	"tandem/cluster/member"
	"tandem/xfer"
)

// Call asks a peer one question, and reads its answer of at most limit bytes.
func Call(ctx context.Context, link *xfer.Link, peer member.ID, service string, question, answer any, limit int) error {
	s, err := link.OpenBound(ctx, peer, service)
	if err != nil {
		return err
	}
	defer s.Close()
	if err := WriteJSON(s, question); err != nil {
		return err
	}
	return ReadJSON(s, limit, answer)
}
