package node

import (
	"context"
	"errors"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/scheduler"
	"tandem/xfer"
)

// kvSink passes the blocks of one pull through the store to a restore: xfer.Sink.
type kvSink struct {
	ctx       context.Context // of the pull
	store     *kvstore.Store
	retention kvstore.Retention
	push      func(*kvstore.Ref)
}

func (s *kvSink) Room(h block.Header) (xfer.Room, error) {
	in, err := s.store.Receive(s.ctx, h)
	if err != nil && s.ctx.Err() != nil {
		return nil, err // the pull reports the cause
	}
	if err != nil {
		return nil, refusedBlock(err)
	}
	return in, nil
}

// refusedBlock says why the store does not take a block.
func refusedBlock(err error) *xfer.PullError {
	outcome := xfer.PullDamaged
	switch {
	case errors.Is(err, kvstore.ErrNoRoom):
		outcome = xfer.PullNoRoom
	case errors.Is(err, kvstore.ErrUnknownShape):
		outcome = xfer.PullUnknown
	case errors.Is(err, kvstore.ErrClosed):
		outcome = xfer.PullCancelled
	}
	return &xfer.PullError{Outcome: outcome, Err: err}
}

func (s *kvSink) Take(r xfer.Room) error {
	ref, err := r.(*kvstore.Incoming).Deliver(s.retention)
	if err != nil {
		return refusedBlock(err)
	}
	s.push(ref)
	return nil
}

// pull gets blocks of a chain from the nodes that hold them, over the way that is fastest
// to each, and learns how fast that is. ways are those, in the order of from. What came is
// in the sink, whatever the error, which is a *xfer.PullError.
func (p *peers) pull(ctx context.Context, from []scheduler.Fetch, ids []block.ID, wait time.Duration, sink *kvSink) (pulled xfer.Pulled, ways []xfer.Transport, err error) {
	pull := xfer.Pull{IDs: ids, Wait: wait, Sink: sink}
	for _, f := range from {
		// Beside memory a connection carries words about blocks, and those that found no place;
		// without it, should it have gone this moment, all of them.
		way, carrier := p.bulk.way(f.From), p.bulk.network(f.From)
		memory := p.memory.of(f.From, way)
		if memory == nil {
			way = carrier
		}
		ways = append(ways, way)
		pull.From = append(pull.From, xfer.Source{Blocks: f.Blocks, Lanes: xfer.BulkLanes(way), Memory: memory, Open: func(ctx context.Context, lane int) (*xfer.Stream, error) {
			return p.link.OpenBulk(ctx, f.From, xfer.ServicePull, carrier, lane)
		}})
	}
	pulled, err = pull.Run(ctx)
	for i, g := range pulled.From {
		if g.Unread != nil {
			p.memory.failed(from[i].From, ways[i])
			ways[i] = p.bulk.network(from[i].From)
		} else if wait == 0 && len(from) == 1 { // several share this node's wire
			p.bulk.moved(from[i].From, ways[i], g.Bytes, g.Took)
		}
		var remote *xfer.RemoteError // it answered: the way is not to blame
		if g.Err != nil && g.Err.Outcome == xfer.PullLost && g.Blocks == 0 && !errors.As(g.Err, &remote) {
			p.bulk.failed(from[i].From, ways[i], g.Err)
			p.memory.failed(from[i].From, ways[i])
		}
	}
	return pulled, ways, err
}
