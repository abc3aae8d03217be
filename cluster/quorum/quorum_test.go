package quorum

import (
	"context"
	"errors"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
)

func TestClusterOfOneWorksAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.node(1, nil).start()
		defer w.stopAll()
		if n.q.State().ClusterID == "" {
			t.Error("no cluster id right after the start")
		}
		n.change(Change{Set: map[string]string{"slo_ttft_ms": "250"}, Pin: "b"})
		n.change(Change{Pin: "a", Assign: &Assignment{Model: "m", Nodes: []member.ID{n.id}}})
		got := n.q.State()
		if got.Value("slo_ttft_ms") != "250" || got.Value("disagg") != "auto" || !reflect.DeepEqual(got.Pins, []string{"a", "b"}) || !got.Assignments["m"].To(n.id) {
			t.Errorf("state %+v", got)
		}
		if s := n.q.Status(); !s.HasQuorum || s.Leader != n.id || len(s.Voters) != 1 || s.ClusterID != got.ClusterID || s.Why != "" {
			t.Errorf("status %+v", s)
		}
	})
}

func TestClustersOfMany(t *testing.T) {
	for size, want := range map[int]int{2: 1, 3: 3, 4: 3, 5: 5, 7: 5} {
		t.Run(string(rune('0'+size)), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				nodes := w.cluster(size, nil)
				defer w.stopAll()
				for i, n := range nodes {
					n.change(Change{Pin: "from " + string(n.id[31]), Set: map[string]string{"slo_itl_ms": string(rune('1' + i))}})
				}
				w.until(10*time.Second, "all have all changes", func() bool { return w.equal(nodes) && len(nodes[0].q.State().Pins) == size })
				if s := nodes[0].q.Status(); len(s.Voters) != want || len(s.Others) != size-want {
					t.Errorf("status %+v", s)
				}
			})
		})
	}
}

// equal tells whether all nodes that run have one state.
func (w *world) equal(nodes []*node) bool {
	var first *State
	for _, n := range nodes {
		if n.q == nil {
			continue
		}
		s := n.q.State()
		if first == nil {
			first = &s
		} else if !reflect.DeepEqual(*first, s) {
			return false
		}
	}
	return true
}

func TestTwoNodesOneDies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.followerAndVoter()
		defer w.stopAll()
		nodes[0].change(Change{Pin: "before"})
		nodes[1].kill()
		w.until(5*time.Second, "no quorum is noticed", func() bool { return !nodes[0].q.Status().HasQuorum })
		s := nodes[0].q.Status()
		if s.Leader != "" || !strings.Contains(s.Why, "0 of 1 voters") || !strings.Contains(s.Why, "n01") || !strings.Contains(s.Why, "tandem cluster recover") {
			t.Errorf("status %+v", s)
		}
		begin := time.Now()
		err := nodes[0].q.Change(context.Background(), Change{Pin: "now"})
		var none *NoQuorumError
		if !errors.As(err, &none) || none.Voters != 1 || none.Alive != 0 || len(none.Missing) != 1 || none.Missing[0] != nodes[1].id {
			t.Errorf("error %v", err)
		}
		if took := time.Since(begin); took > 100*time.Millisecond {
			t.Errorf("refused after %s", took)
		}
		nodes[1].start()
		took := w.until(15*time.Second, "healed", func() bool { return w.settled(nodes, 2) })
		t.Logf("healed after %s", took)
		nodes[1].change(Change{Pin: "after"})
		w.until(5*time.Second, "equal", func() bool { return w.equal(nodes) && len(nodes[0].q.State().Pins) == 2 })
	})
}

// TestFolderIsNotOpenedByAClose: a leader that ends hands over first, and nobody answers it.
func TestFolderIsNotOpenedByAClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		var opened atomic.Int32
		nodes := w.cluster(2, func(c *Config) {
			c.fault = func(op string) error {
				if op == "open" {
					opened.Add(1)
				}
				return nil
			}
		})
		defer w.stopAll()
		w.blind = true
		w.split([]int{1}, []int{2})
		for _, n := range nodes {
			if n.q.Status().Leader == n.id {
				n.stop()
			}
		}
		if got := opened.Load(); got != 2 {
			t.Errorf("two folders were opened %d times", got)
		}
	})
}

// TestChangeOutlivesAnElection: while enough voters seem to be there, a change waits for
// the leader whom they elect.
func TestChangeOutlivesAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(3, nil)
		defer w.stopAll()
		w.blind = true
		w.split([]int{1}, []int{2}, []int{3})
		w.until(10*time.Second, "nobody leads", func() bool {
			return !slices.ContainsFunc(nodes, func(n *node) bool { return n.q.Status().Leader != "" })
		})
		go func() {
			wait(5 * time.Second)
			w.heal()
		}()
		nodes[0].change(Change{Pin: "patient"})
	})
}

func TestRecoverMakesAClusterOfOneAndTheLostNodeJoins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.followerAndVoter()
		defer w.stopAll()
		nodes[0].change(Change{Pin: "before"})
		w.until(5*time.Second, "equal", func() bool { return w.equal(nodes) })
		if err := nodes[0].q.Recover(context.Background()); !errors.Is(err, ErrHasQuorum) {
			t.Errorf("recover with a quorum: %v", err)
		}
		nodes[1].kill()
		w.until(5*time.Second, "no quorum", func() bool { return !nodes[0].q.Status().HasQuorum })
		if err := nodes[0].q.Recover(context.Background()); err != nil {
			t.Fatal(err)
		}
		nodes[0].change(Change{Pin: "alone"})
		s := nodes[0].q.Status()
		if len(s.Voters) != 1 || s.Generation != 2 || nodes[0].q.State().Generation != 2 {
			t.Errorf("status %+v", s)
		}
		nodes[1].start()
		w.until(15*time.Second, "the lost one joins", func() bool { return w.settled(nodes, 2) && w.equal(nodes) })
		if pins := nodes[1].q.State().Pins; len(pins) != 2 {
			t.Errorf("pins %v", pins)
		}
	})
}

// TestVoterLostItsFolder: a voter that is there without its folder elects nobody. The other
// one says so, and then continues the cluster from its own state.
func TestVoterLostItsFolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.followerAndVoter()
		defer w.stopAll()
		nodes[1].change(oneOfEach)
		nodes[1].kill()
		w.until(5*time.Second, "no quorum", func() bool { return !nodes[0].q.Status().HasQuorum })
		if err := os.RemoveAll(nodes[1].dir); err != nil {
			t.Fatal(err)
		}
		nodes[1].start()
		w.until(15*time.Second, "it is told", func() bool {
			why := nodes[0].q.Status().Why
			return strings.Contains(why, "0 of 1 voters") && strings.Contains(why, "n01") && strings.Contains(why, "lost the Raft state") && strings.Contains(why, "tandem cluster recover")
		})
		w.until(15*time.Second, "both have the state", func() bool { return w.settled(nodes, 2) && w.equal(nodes) && hasOneOfEach(nodes[1].q.State()) })
	})
}

// TestRecoveredApart: two nodes that were each recovered while the other was off have
// states that can be told apart.
func TestRecoveredApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.followerAndVoter()
		defer w.stopAll()
		var states []State
		nodes[1].kill()
		for i, n := range nodes {
			if i > 0 {
				nodes[0].kill()
				n.start()
			}
			if err := n.q.Recover(context.Background()); err != nil {
				t.Fatal(err)
			}
			w.until(5*time.Second, "it leads", func() bool { return n.q.Status().HasQuorum && n.q.State().Generation == 2 })
			states = append(states, n.q.State())
		}
		if states[0].ClusterID != states[1].ClusterID || states[0].Tag == "" || states[0].Tag == states[1].Tag {
			t.Errorf("%+v and %+v", states[0], states[1])
		}
		nodes[0].start()
		w.until(30*time.Second, "one gives way", func() bool { return w.settled(nodes, 2) && w.equal(nodes) })
		if tag := nodes[0].q.State().Tag; tag != states[0].Tag && tag != states[1].Tag {
			t.Errorf("together: %q", tag)
		}
	})
}

// Whoever pulls a plug and then recovers does not wait until the loss shows.
func TestRecoverRightAfterTheLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.followerAndVoter()
		defer w.stopAll()
		nodes[1].kill()
		if err := nodes[0].q.Recover(context.Background()); err != nil {
			t.Error(err)
		}
		nodes[0].change(Change{Pin: "alone"})
	})
}

func TestLeaderLossIsNoticed(t *testing.T) {
	for _, how := range []string{"kill", "freeze", "cut"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				nodes := w.cluster(3, nil)
				defer w.stopAll()
				old := w.leader(nodes)
				rest := []*node{}
				for _, n := range nodes {
					if n != old {
						rest = append(rest, n)
					}
				}
				number := func(n *node) int { return int(n.id[31] - '0') }
				switch how {
				case "kill":
					old.kill()
				case "freeze":
					w.freeze(number(old))
				case "cut":
					w.split([]int{number(rest[0]), number(rest[1])}, []int{number(old)})
				}
				took := w.until(6*time.Second, "another leader", func() bool {
					l := rest[0].q.Status().Leader
					return l != "" && l != old.id && rest[1].q.Status().Leader == l
				})
				t.Logf("another leader after %s", took)
				rest[0].change(Change{Pin: "x"})
				if how == "cut" {
					var none *NoQuorumError
					if err := old.q.Change(context.Background(), Change{Pin: "y"}); !errors.As(err, &none) {
						t.Errorf("the cut-off leader: %v", err)
					}
				}
				if how == "kill" {
					old.start()
				} else {
					w.heal()
				}
				w.until(10*time.Second, "healed", func() bool { return w.settled(nodes, 3) && w.equal(nodes) })
			})
		})
	}
}
