package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

// retainedVoters is the size at which stopped nodes keep their votes. Removing one of
// three voters gains nothing, since the other two are needed either way, and would
// stop it from forming a quorum with either of them when it returns.
const retainedVoters = 3

// retainsVote reports whether a node stays a voter while it is stopped.
func retainsVote(voters []member.ID, id member.ID) bool {
	return len(voters) == retainedVoters && slices.Contains(voters, id)
}

// Suspend is Leave for a node that is expected to return. It differs only in a cluster
// of three voters, where the node keeps its vote: any two then regain quorum, in
// whatever order the three were stopped.
func (q *Quorum) Suspend(ctx context.Context) error { return q.leave(ctx, true) }

// Leave takes this node out of the voters, for a node that stops on purpose: the
// others then need no majority that counts it. A leader hands over first. It is best
// done before gossip says that the node leaves, and Close comes after it. For a
// cluster of one there is nothing to do. *NoQuorumError: the others cannot be asked;
// the node stays a voter and may be closed all the same.
func (q *Quorum) Leave(ctx context.Context) error { return q.leave(ctx, false) }

func (q *Quorum) leave(ctx context.Context, temporary bool) error {
	q.leaving.Store(true)
	defer q.leaving.Store(false)
	var handed time.Time
	for {
		k, err := q.current()
		if err != nil {
			return err
		}
		servers := k.servers()
		if len(servers) == 0 || len(servers) == 1 && servers[0].ID == raft.ServerID(q.cfg.Self) {
			return nil
		}
		if temporary && retainsVote(k.voters(), q.cfg.Self) {
			q.handOverEarly(ctx, k)
			return nil
		}
		switch leader := k.leader(); leader {
		case "":
			err = q.noQuorum(false)
			if err != nil {
				return err
			}
		case q.cfg.Self:
			if len(k.voters()) < retainedVoters {
				if !q.hasSuccessor(k) {
					return nil
				}
				q.MembersChanged() // the reconciler promotes one, and hands over to it
				break
			}
			// Who gets it back at once has it from one that leaves, too, and that asks to
			// be let go: without a leader that stays a moment neither could.
			if time.Since(handed) > q.cfg.Heartbeat {
				handed = time.Now()
				err = q.handOver(ctx, k)
			}
		default:
			var res response
			if res, err = q.ask(ctx, leader, request{Kind: kindLeave, Temporary: temporary}); err == nil {
				if err = res.err(); err == nil {
					return nil
				}
			}
		}
		if !pause(ctx, q.cfg.Heartbeat/20) {
			return fmt.Errorf("this node's removal was not confirmed in time, so it stays a voter: %w", errors.Join(err, ctx.Err()))
		}
	}
}

// AwaitRemoval hands over the leadership of a node that has announced its sleep, and waits until the
// leader has taken its vote. The nodes that stay awake then keep their quorum.
func (q *Quorum) AwaitRemoval(ctx context.Context) error {
	for {
		k, err := q.current()
		if err != nil {
			return err
		}
		voters := k.voters()
		alone := len(voters) == 1 && !q.hasSuccessor(k)
		if alone || !slices.Contains(voters, q.cfg.Self) {
			return nil
		}
		if k.leader() == q.cfg.Self && len(voters) > 1 {
			err = q.handOver(ctx, k)
		}
		if !pause(ctx, q.cfg.Heartbeat/20) {
			return errors.Join(err, ctx.Err())
		}
	}
}

// handOver gives the leadership to another voter.
func (q *Quorum) handOver(ctx context.Context, k *core) error {
	return k.await(ctx, func() raft.Future { return k.raft.LeadershipTransfer() })
}

// release removes a node that asked for it.
func (q *Quorum) release(ctx context.Context, id member.ID, temporary bool) error {
	k, err := q.current()
	if err != nil || k.leader() != q.cfg.Self {
		return errNotLeader
	}
	q.mu.Lock()
	q.mu.leaving[id] = startedOf(q.cfg.Members(), id)
	if len(q.mu.leaving) > nodesMax {
		clear(q.mu.leaving)
	}
	q.mu.Unlock()
	return q.remove(ctx, k, id, temporary)
}

func startedOf(members []member.Member, id member.ID) time.Time {
	for _, m := range members {
		if m.ID == id {
			return m.Started
		}
	}
	return time.Time{}
}

// remove takes a node out of the configuration and out of those that are known.
// A node whose absence is temporary stays if it retains its vote. Removals take turns,
// so that nodes that stop together cannot all pass that check.
func (q *Quorum) remove(ctx context.Context, k *core, id member.ID, temporary bool) error {
	select {
	case q.removing <- struct{}{}:
		defer func() { <-q.removing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if temporary && retainsVote(k.voters(), id) {
		return nil
	}
	err := k.await(ctx, func() raft.Future { return k.raft.RemoveServer(raft.ServerID(id), 0, q.cfg.rpcLimit()) })
	if err != nil {
		return fmt.Errorf("%w: %w", errNotLeader, err)
	}
	return q.propose(ctx, k, command{Version: commandVersion, ID: token(), Node: &nodeCommand{ID: id}})
}

// handOverEarly transfers leadership while the links are still open, if the other
// voters can go on without this node. Should it fail, they hold an election.
func (q *Quorum) handOverEarly(ctx context.Context, k *core) {
	s := q.Status()
	if s.Leader != q.cfg.Self || q.leaderless(s).Alive-1 <= len(s.Voters)/2 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, q.cfg.Heartbeat)
	defer cancel()
	_ = q.handOver(ctx, k)
}

// Remove takes a node that will not return out of the Raft configuration. It needs
// quorum. A node that does return is admitted again.
func (q *Quorum) Remove(ctx context.Context, id member.ID) error {
	ctx, cancel := context.WithTimeout(ctx, q.cfg.ChangeLimit)
	defer cancel()
	k, err := q.current()
	if err != nil {
		return err
	}
	if !k.lists(id) {
		return nil
	}
	switch leader := k.leader(); leader {
	case "":
		return q.leaderless(q.Status())
	case q.cfg.Self:
		return q.removeAbsent(ctx, id)
	default:
		res, err := q.ask(ctx, leader, request{Kind: kindRemove, Node: id})
		if err != nil {
			return err
		}
		return res.err()
	}
}

// removeAbsent is the leader's part of Remove.
func (q *Quorum) removeAbsent(ctx context.Context, id member.ID) error {
	k, err := q.current()
	switch {
	case err != nil || k.leader() != q.cfg.Self:
		return errNotLeader
	case id == q.cfg.Self || here(q.cfg.membersByID(), id):
		return &InvalidError{Field: "node", Value: string(id), Allowed: "a node that is not running"}
	case !k.lists(id):
		return nil
	}
	return q.remove(ctx, k, id, false)
}
