package kvcache

import (
	"context"
	"errors"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/xfer"
)

// kvSink passes the blocks of one pull through the store to a restore: xfer.Sink.
type kvSink struct {
	ctx       context.Context // of the pull
	store     *kvstore.Store
	trust     *trust
	retention kvstore.Retention
	push      func(*kvstore.Ref)
}

// Sink stores the blocks of one pull, which ctx bounds, and passes them on to a restore.
func (k *Cache) Sink(ctx context.Context, to *RestoreStream, r kvstore.Retention) xfer.Sink {
	return &kvSink{ctx: ctx, store: k.Store, trust: &k.trust, retention: r, push: to.push}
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
	s.trust.remove(ref.Header.ID)
	s.push(ref)
	return nil
}
