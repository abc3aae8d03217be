package quorum

import (
	"context"
	"fmt"
	"log/slog"
	"time"
)

// recover founds the next generation from what is here.
func (s *store) recover(dir string, logger *slog.Logger) error {
	id, from := s.who(), s.who().realm
	m, err := s.replay(logger)
	if err != nil {
		return err
	}
	if m.State.ClusterID == "" { // it never had a state, or lost it
		old, _ := readMemo(dir)
		if old.Cluster != "" {
			m = old.Machine
		}
		if from.Cluster == "" {
			from = old.realm
		}
	}
	return s.found(id.found(from), m)
}

// Recover makes this node a cluster of one: for when so many voters are gone for good
// that there is no majority. The state is what this node had, with changes that it had
// received and that may never have been acknowledged. The generation rises, and a node
// that was thought lost gives up its own state when it returns and is let in. It then
// carries over the changes that only it had.
//
// It refuses with ErrHasQuorum where there is a quorum, since then there is a better
// way: what is gone is removed by itself. One that was lost a moment ago is given the
// time in which that shows.
func (q *Quorum) Recover(ctx context.Context) error {
	for begin := time.Now(); q.Status().HasQuorum && time.Since(begin) < 4*q.cfg.Heartbeat; {
		if !pause(ctx, q.cfg.tick()) {
			return ctx.Err()
		}
	}
	done := make(chan error, 1)
	select {
	case q.recoveries <- recovery{ctx: ctx, done: done}:
	case <-ctx.Done():
		return ctx.Err()
	case <-q.ctx.Done():
		return ErrClosed
	}
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w; the recovery continues", ctx.Err())
	case <-q.ctx.Done():
		return ErrClosed
	}
}

type recovery struct {
	ctx  context.Context
	done chan error
}

// recover runs in the reconciler.
func (q *Quorum) recover(r recovery) error {
	if s := q.Status(); s.HasQuorum && s.ClusterID != "" {
		return fmt.Errorf("%w, led by node %s: there is nothing to recover", ErrHasQuorum, s.Leader.Short())
	}
	return q.startGeneration(r.ctx)
}

// startGenerationNow is startGeneration for a decision that no caller waits for.
func (q *Quorum) startGenerationNow() {
	q.rec.vacancy = vacancy{}
	ctx, cancel := context.WithTimeout(q.ctx, q.cfg.ChangeLimit)
	defer cancel()
	if err := q.startGeneration(ctx); err != nil {
		q.logger.Error("cannot recover the cluster", "error", err)
	}
}

// startGeneration makes this node the only voter of the next generation.
func (q *Quorum) startGeneration(ctx context.Context) error {
	return q.rebuild(ctx, func() error {
		s, err := openFolder(q.cfg, q.logger)
		if err != nil {
			return err
		}
		defer s.close()
		return s.recover(q.cfg.Dir, q.logger)
	})
}
