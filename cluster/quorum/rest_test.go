package quorum

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/activity"
)

// restingCluster returns nodes that have rested for a while. They share one monitor, which stands
// for the reports by which nodes learn of each other's work.
func restingCluster(w *world, n int) ([]*node, *activity.Monitor) {
	w.t.Helper()
	m := activity.New()
	nodes := w.cluster(n, func(c *Config) { c.Activity = m })
	w.until(time.Minute, "the cluster rests", func() bool { return m.State().Resting })
	time.Sleep(10 * time.Second)
	return nodes, m
}

func TestRestIsQuietAndKeepsTheLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		nodes, m := restingCluster(w, VotersMax+1)
		before, since, writes := nodes[0].q.Status(), m.State().Since, w.writes.Load()
		time.Sleep(5 * restBeat * time.Second)
		if got, limit := w.writes.Load()-writes, int64(2*VotersMax*6); got > limit || !m.State().Since.Equal(since) {
			t.Errorf("%d writes in five heartbeat periods, want at most %d; the rest began at %v and is %+v", got, limit, since, m.State())
		}

		leader := w.leader(nodes)
		follower := nodes[slices.IndexFunc(nodes, func(n *node) bool { return n != leader })]
		start := time.Now()
		if follower.change(Change{Set: map[string]string{"disagg": "never"}}); time.Since(start) > 0 {
			t.Errorf("a change waited for %v", time.Since(start))
		}
		w.until(time.Second, "all have the change", func() bool {
			return !slices.ContainsFunc(nodes, func(n *node) bool { return n.q.State().Value("disagg") != "never" })
		})
		for range 200 { // into the next rest
			time.Sleep(50 * time.Millisecond)
			if s := follower.q.Status(); s.Term != before.Term || s.Leader != before.Leader {
				t.Fatalf("leader %q in term %d, was %q in term %d", s.Leader, s.Term, before.Leader, before.Term)
			}
		}
	})
}

// Gossip finds a leader that dies at rest. Once there is work, Raft's own timeouts do.
func TestLeaderLostAtRestIsReplaced(t *testing.T) {
	for name, within := range map[string]time.Duration{"gossip": time.Second, "work": 2500 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				defer w.stopAll()
				nodes, m := restingCluster(w, 3)
				old := w.leader(nodes)
				rest := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return n == old })
				if name == "work" {
					w.change(func() { w.blind = true })
					defer m.Hold()()
				}
				w.change(func() { w.frozen[old.id] = true })
				w.until(within, "the followers give the leader up", func() bool {
					return !slices.ContainsFunc(rest, func(n *node) bool { return n.q.Status().Leader == old.id })
				})
				w.until(2*time.Second, "it steps down", func() bool { return old.q.Status().Leader != old.id })
				w.leader(rest).change(Change{Set: map[string]string{"disagg": "never"}})
			})
		})
	}
}

// The leader's lease is renewed without the follower, so its rare heartbeats must end the rest.
func TestQuorumLostAtRestUnseenByGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		nodes, _ := restingCluster(w, 3)
		leader := w.leader(nodes)
		w.change(func() {
			w.blind = true
			for _, n := range nodes {
				w.frozen[n.id] = n != leader
			}
		})
		w.until((restBeat+5)*time.Second, "the leader steps down", func() bool { return !leader.q.Status().HasQuorum })
	})
}
