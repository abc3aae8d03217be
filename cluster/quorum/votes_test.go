package quorum

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
)

// followerAndVoter starts a cluster of two, whose founder has the only vote.
func (w *world) followerAndVoter() []*node {
	nodes := w.cluster(2, nil)
	slices.Reverse(nodes)
	return nodes
}

func votersAre(observer *node, want ...*node) func() bool {
	return func() bool {
		s := observer.q.Status()
		return s.HasQuorum && slices.EqualFunc(s.Voters, want, func(id member.ID, n *node) bool { return id == n.id })
	}
}

func TestTheVoterOfTwoOutlivesItsFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.followerAndVoter()
		defer w.stopAll()
		nodes[0].kill()
		wait(5 * time.Second)
		nodes[1].change(Change{Pin: "meanwhile"})
		nodes[0].start()
		w.until(15*time.Second, "the follower has the change", func() bool { return w.equal(nodes) })
	})
}

func TestVotesGoToNodesThatStayOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(4, func(c *Config) {
			if c.Self == nodeID(1) {
				c.Steadiness = -1
			}
		})
		defer w.stopAll()
		w.until(time.Minute, "the founder has given up its vote", votersAre(nodes[0], nodes[1:]...))
	})
}

func TestASoleVoterLendsItsVoteWhileItIsStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(2, func(c *Config) {
			if c.Self == nodeID(1) {
				c.Steadiness = 1
			}
		})
		defer w.stopAll()
		server, laptop := nodes[0], nodes[1]
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		defer cancel()
		if err := server.q.Suspend(ctx); err != nil {
			t.Fatal(err)
		}
		server.stop()
		laptop.change(Change{Pin: "meanwhile"})
		server.start()
		w.until(time.Minute, "the vote has returned", votersAre(laptop, server))
		w.until(5*time.Second, "equal", func() bool { return w.equal(nodes) && len(server.q.State().Pins) == 1 })
	})
}

func TestAClusterOutlivesVotersThatAreGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		var gone atomic.Bool
		nodes := w.cluster(2, func(c *Config) { c.Gone = func(id member.ID) bool { return gone.Load() && id == nodeID(1) } })
		defer w.stopAll()
		nodes[0].change(Change{Pin: "before"})
		w.until(5*time.Second, "equal", func() bool { return w.equal(nodes) })
		nodes[0].kill()
		wait(time.Minute)
		if nodes[1].q.Status().HasQuorum {
			t.Fatal("the follower took over from a voter that may return")
		}
		gone.Store(true)
		w.until(15*time.Second, "the follower continues", votersAre(nodes[1], nodes[1]))
		nodes[1].change(Change{Pin: "after"})
		if pins := nodes[1].q.State().Pins; len(pins) != 2 {
			t.Errorf("pins: got %v, want both", pins)
		}
	})
}
