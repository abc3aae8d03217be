package quorum

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"tandem/cluster/member"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shutDown stops a node as SIGTERM does.
func (n *node) shutDown() {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_ = n.q.Suspend(ctx) // it may have no quorum
	n.w.change(func() { n.w.states[n.id] = member.Left })
	n.stop()
}

var oneOfEach = Change{Set: map[string]string{"slo_ttft_ms": "777"}, Pin: "p", Revoke: "k", Assign: &Assignment{Model: "m", Digest: "d", All: true}}

func hasOneOfEach(s State) bool {
	return s.Value("slo_ttft_ms") == "777" && slices.Contains(s.Pins, "p") && slices.Contains(s.Revocations, "k") && s.Assignments["m"].All
}

func TestAnyTwoOfThreeRegainQuorum(t *testing.T) {
	for absent := range 3 {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			nodes := w.cluster(3, func(c *Config) { c.DeadAfter = 10 * time.Second })
			defer w.stopAll()
			nodes[0].change(oneOfEach)
			for _, n := range nodes {
				n.shutDown()
				wait(15 * time.Second) // longer than DeadAfter
			}
			back := slices.Delete(slices.Clone(nodes), absent, absent+1)
			for _, n := range back {
				if s := n.start().q.State(); !hasOneOfEach(s) {
					t.Errorf("state at startup: %+v", s)
				}
			}
			w.leader(back).change(Change{Pin: "after"})
		})
	}
}

func TestCommittedStateAppliesWithoutQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(3, nil)
		defer w.stopAll()
		leader := w.leader(nodes)
		leader.change(oneOfEach)
		if m, err := readMemo(leader.dir); err != nil || !hasOneOfEach(m.Machine.State) {
			t.Errorf("acknowledged before the commit was recorded: %v", err)
		}
		w.until(5*time.Second, "equal", func() bool { return w.equal(nodes) })
		want := leader.q.State()
		w.split([]int{1}, []int{2}, []int{3})
		if err := leader.q.Change(t.Context(), Change{Unpin: "p"}); !errors.Is(err, ErrUncertain) {
			t.Fatalf("wanted an uncommitted entry in the log, got %v", err)
		}
		for _, n := range nodes {
			n.stop()
		}
		for _, n := range slices.Concat(nodes, nodes) { // a start must not damage the next
			calls := 0
			n.start().q.Watch(func(s State) {
				if calls++; !reflect.DeepEqual(s, want) {
					t.Errorf("got %+v, want %+v", s, want)
				}
			})
			wait(5 * time.Second)
			quorum := n.q.Status().HasQuorum
			if n.stop(); calls == 0 || quorum {
				t.Errorf("%d calls of the watcher, quorum %v", calls, quorum)
			}
		}
		must(t, os.Remove(filepath.Join(leader.dir, storeFile)))
		if s := leader.start().q.State(); !hasOneOfEach(s) {
			t.Errorf("state without the log: %+v", s)
		}
	})
}

func TestNodesThatStopTogetherLeaveThreeVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(5, nil)
		defer w.stopAll()
		leader := w.leader(nodes)
		var wg sync.WaitGroup
		for _, n := range nodes {
			if n != leader {
				wg.Go(n.shutDown)
			}
		}
		wg.Wait()
		if voters := leader.q.Status().Voters; len(voters) != 3 {
			t.Errorf("voters %v", voters)
		}
	})
}

func TestStoppedVoterIsRemovedOrReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(3, nil)
		defer w.stopAll()
		nodes[2].shutDown()
		nodes[2] = w.node(4, func(c *Config) { c.Join = true }).start()
		w.until(20*time.Second, "a new node takes the vote", func() bool { return w.settled(nodes, 3) })
		for _, asker := range nodes[:2] { // the leader and a follower
			if _, ok := errors.AsType[*InvalidError](asker.q.Remove(t.Context(), nodes[2].id)); !ok {
				t.Error("a running node was not refused")
			}
			nodes[2].shutDown()
			must(t, asker.q.Remove(t.Context(), nodes[2].id))
			w.until(time.Second, "two nodes", func() bool { return w.settled(nodes[:2], 2) })
			nodes[2].start()
			w.until(20*time.Second, "it is admitted again", func() bool { return w.settled(nodes, 3) })
		}
	})
}

// Raft compacts the log while it truncates a conflict, and the disk is slow.
func TestConcurrentDeleteRange(t *testing.T) {
	for _, ranges := range [][][2]uint64{{{1, 344}, {599, 600}}, {{599, 600}, {1, 344}}, {{1, 300}, {1, 344}, {599, 600}}} {
		t.Run(fmt.Sprint(ranges), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, err := openStore(filepath.Join(t.TempDir(), storeFile), slog.New(slog.DiscardHandler), func(string) error {
					wait(time.Second)
					return nil
				})
				must(t, err)
				defer s.close()
				var logs []*raft.Log
				for i := range uint64(600) {
					logs = append(logs, &raft.Log{Index: i + 1})
				}
				must(t, s.StoreLogs(logs))
				var wg sync.WaitGroup
				for _, r := range ranges {
					wg.Go(func() {
						if err := s.DeleteRange(r[0], r[1]); err != nil {
							t.Error(err)
						}
					})
					synctest.Wait()
				}
				wg.Wait()
				if !reflect.DeepEqual(s.entries, logs[344:598]) {
					t.Errorf("the log has %d entries, want 345 to 598", len(s.entries))
				}
			})
		})
	}
}

// Raft queues a transfer of the leadership even after its shutdown, and then never answers.
func TestAClosedCoreStartsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		n := w.cluster(1, nil)[0]
		k, err := n.q.current()
		must(t, err)
		n.stop()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for range 20 {
			if err := k.await(ctx, k.raft.LeadershipTransfer); !errors.Is(err, raft.ErrRaftShutdown) {
				t.Fatalf("got %v, want ErrRaftShutdown", err)
			}
		}
	})
}

// Raft never answers for an entry that is committed, but not yet applied, when it shuts down.
func TestCloseWhileEntriesAreApplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		n := w.cluster(1, nil)[0]
		k, err := n.q.current()
		must(t, err)
		// The state machine stalls on the first entry, so the others queue for it.
		resume := make(chan struct{})
		synctest.Wait()
		k.fsm.changed = func() { <-resume }
		var callers sync.WaitGroup
		for range 16 {
			callers.Go(func() {
				c := command{Version: commandVersion, ID: token(), Change: &Change{Unpin: "p"}}
				if err := n.q.propose(t.Context(), k, c); err != nil {
					t.Errorf("a committed change failed: %v", err)
				}
			})
			synctest.Wait()
		}
		time.AfterFunc(n.q.cfg.Heartbeat/2, func() { close(resume) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		must(t, n.q.Close(ctx))
		callers.Wait()
	})
}
