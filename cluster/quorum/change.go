package quorum

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

// Change has the cluster make a change and returns when this is agreed: on the disks
// of a majority, and applied by the leader. If a second node can be reached, it waits a few
// seconds at most for that node to store it too, and for this node's State to show it.
//
//   - nil: it is made.
//   - *InvalidError, *StaleError: it was refused and is not made.
//   - *NoQuorumError: there is nobody who could make it, and it is not made. If it is
//     known that voters are missing this comes at once, else after Config.ChangeLimit.
//   - ErrUncertain: it may or may not be made.
//   - ErrBusy, ErrClosed: it is not made.
//
// It asks again on its own where that is safe: a change is made once, however often
// it is asked for.
func (q *Quorum) Change(ctx context.Context, c Change) error {
	if err := c.validate(); err != nil {
		return err
	}
	if err := validSettings(c.Set, nil); err != nil {
		return err
	}
	return q.submit(ctx, command{Version: commandVersion, ID: token(), Change: &c})
}

// submit finds the leader and has it append the command.
func (q *Quorum) submit(ctx context.Context, c command) error {
	data, err := c.encode()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, q.cfg.ChangeLimit)
	defer cancel()
	defer q.cfg.Activity.Hold()()
	uncertain := false
	for {
		k, err := q.current()
		if err != nil {
			return sure(uncertain, err)
		}
		switch leader := k.leader(); leader {
		case "":
			err = errNotLeader
			if why := q.noQuorum(false); why != nil {
				return sure(uncertain, why)
			}
		case q.cfg.Self:
			// A role plan is computed again if it is lost, and must not wait for a node that has just failed.
			if err = q.propose(ctx, k, c); err == nil && c.Change.RolePlan == nil {
				q.awaitSecondCopy(ctx, k, q.cfg.copyLimit())
			}
		default:
			err = q.forward(ctx, leader, data)
		}
		if err == nil || !errors.Is(err, errNotLeader) && !errors.Is(err, ErrUncertain) {
			return err
		}
		uncertain = uncertain || errors.Is(err, ErrUncertain)
		if !pause(ctx, q.cfg.Heartbeat/20) {
			if why := q.noQuorum(true); why != nil {
				err = why
			}
			return sure(uncertain, fmt.Errorf("%w: %w", err, ctx.Err()))
		}
	}
}

// sure says that a change may have been made, if that is so, whatever came after.
func sure(uncertain bool, err error) error {
	if uncertain {
		return fmt.Errorf("%w (%w)", ErrUncertain, err)
	}
	return err
}

// forward asks the leader. An answer that does not come is uncertain, but for one that
// cannot: a question that was never sent is no reason for doubt, yet from here the two
// look alike.
func (q *Quorum) forward(ctx context.Context, leader member.ID, data []byte) error {
	asking, cancel := context.WithTimeout(ctx, q.cfg.rpcLimit())
	defer cancel()
	res, err := q.ask(asking, leader, request{Kind: kindChange, Command: data})
	if err != nil {
		return fmt.Errorf("%w: node %s: %w", ErrUncertain, leader.Short(), err)
	}
	if err := res.err(); err != nil {
		return err
	}
	q.storeCopy(ctx, res.Card)
	return nil
}

// propose appends a command, on the leader. errNotLeader: it was not appended.
func (q *Quorum) propose(ctx context.Context, k *core, c command) error {
	if c.Change != nil {
		if err := validSettings(c.Change.Set, q.cfg.ValidSetting); err != nil {
			return err
		}
	}
	data, err := c.encode()
	if err != nil {
		return err
	}
	select {
	case q.changes <- struct{}{}:
	default:
		return ErrBusy
	}
	limit := q.cfg.ChangeLimit
	if deadline, ok := ctx.Deadline(); ok {
		limit = max(time.Millisecond, time.Until(deadline))
	}
	var applied raft.ApplyFuture
	err = k.await(ctx, func() raft.Future {
		applied = k.raft.Apply(data, limit)
		return tokenFuture{applied, q.changes}
	})
	switch {
	case err == nil:
		if refusal, ok := applied.Response().(error); ok {
			return refusal
		}
		if c.Change != nil {
			q.recordCommit(ctx, k)
		}
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress), errors.Is(err, raft.ErrEnqueueTimeout):
		return errNotLeader
	default:
		return fmt.Errorf("%w: %w", ErrUncertain, errors.Join(err, k.troubleError()))
	}
}

// tokenFuture gives a token back when raft is done with a change.
type tokenFuture struct {
	raft.Future
	tokens chan struct{}
}

// Error waits for raft.
func (f tokenFuture) Error() error {
	defer func() { <-f.tokens }()
	return f.Future.Error()
}
