package kvtransfer

import (
	"context"
	"errors"
	"time"

	"tandem/cluster/member"
	"tandem/xfer"
)

// Probes that share a link would each take their share for its rate. So a node takes part in one
// probe at a time, as sender or as receiver: the receiver holds the turns of both.

// serviceTurn sends one byte when the opener has the node's turn, which ends with the stream.
const serviceTurn = "kv/turn"

const (
	turnWait = 20 * time.Second // for both turns
	turnMax  = turnWait + probeTime
)

var errNoTurn = errors.New("other probes use the link")

// inTurn runs a probe of a peer while neither node has another. The lower id's turn is taken first,
// so that no nodes wait in a circle.
func (tr *Transfers) inTurn(ctx context.Context, peer member.ID, probe func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	late := time.AfterFunc(turnWait, cancel)
	defer late.Stop()
	peerFirst := peer < member.ID(tr.env.ID)
	if peerFirst {
		defer tr.awaitTurn(ctx, peer)()
	}
	if tr.probing.LockContext(ctx) != nil {
		return errNoTurn
	}
	defer tr.probing.Unlock()
	if !peerFirst {
		defer tr.awaitTurn(ctx, peer)()
	}
	if !late.Stop() {
		return errNoTurn
	}
	return probe()
}

// awaitTurn ignores errors: older peers have no turns, and the probe reports a lost one.
func (tr *Transfers) awaitTurn(ctx context.Context, peer member.ID) (release func()) {
	s, err := tr.mesh.Link.OpenBound(ctx, peer, serviceTurn)
	if err != nil {
		return func() {}
	}
	_, _ = s.Read(make([]byte, 1))
	return func() { s.Close() }
}

func (tr *Transfers) serveTurn(ctx context.Context, s *xfer.Stream) error {
	ctx, cancel := context.WithTimeout(ctx, turnMax)
	defer cancel()
	if err := s.SetDeadline(time.Now().Add(turnMax)); err != nil {
		return err
	}
	if err := tr.probing.LockContext(ctx); err != nil {
		return err
	}
	defer tr.probing.Unlock()
	if _, err := s.Write([]byte{1}); err != nil {
		return err
	}
	_, _ = s.Read(make([]byte, 1)) // the turn ends however the stream does
	return nil
}
