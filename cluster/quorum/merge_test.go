package quorum

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
)

func all(nodes []*node, ok func(*node) bool) func() bool {
	return func() bool { return !slices.ContainsFunc(nodes, func(n *node) bool { return !ok(n) }) }
}

// reports is true for a node with exactly one problem, which contains all parts.
func reports(parts ...string) func(*node) bool {
	return func(n *node) bool {
		p := n.q.Status().Problems
		return len(p) == 1 && !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(p[0], part) })
	}
}

func noProblems(n *node) bool { return len(n.q.Status().Problems) == 0 }

// splitClusters forms two clusters apart, with one conflicting setting, and lets them meet.
func (w *world) splitClusters(size int) (winners, losers []*node) {
	winners = w.cluster(size, nil)
	for i := range size {
		n := w.node(size+1+i, func(c *Config) { c.Join = i > 0 })
		w.change(func() {
			for _, other := range winners {
				w.cut[[2]member.ID{n.id, other.id}], w.cut[[2]member.ID{other.id, n.id}] = true, true
			}
		})
		losers = append(losers, n.start())
	}
	w.until(20*time.Second, "the second cluster", func() bool { return w.settled(losers, size) })
	winners[0].change(Change{Set: map[string]string{"disagg": "never"}})
	losers[0].change(Change{Set: map[string]string{"disagg": "always"}})
	losers[0].change(oneOfEach)
	w.heal()
	w.until(10*time.Second, "all name both leaders", all(slices.Concat(winners, losers), reports("split cluster", "leader n01", fmt.Sprintf("leader n%02d", size+1))))
	return winners, losers
}

func TestMergeCarriesOverOrReports(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates minutes of a cluster")
	}
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		winners, losers := w.splitClusters(2)
		losers[1].shutDown()
		merged := append(winners, losers[0])
		w.until(20*time.Second, "carried over", all(merged, func(n *node) bool { return hasOneOfEach(n.q.State()) }))
		conflict := reports("dropped: setting disagg=always (now never);")
		w.until(40*time.Second, "all report the conflict", all(merged, conflict))
		losers[0].kill()
		losers[0].start()
		w.until(2*time.Second, "the report survives a restart", all(losers[:1], conflict))

		winners[0].change(Change{Unpin: "p"})
		merged = append(merged, losers[1].start())
		w.until(30*time.Second, "the late node merges", func() bool { return w.settled(merged, 4) && len(losers[1].q.merges.list()) == 1 })
		if pins := winners[0].q.State().Pins; len(pins) != 0 {
			t.Errorf("the late node brought back %v", pins)
		}
		winners[0].change(Change{Set: map[string]string{"disagg": "always"}})
		w.until(40*time.Second, "the report ends", all(merged, noProblems))
	})
}

// The remedy that the split's message gives works, even if it skips a node.
func TestSplitRemedy(t *testing.T) {
	if testing.Short() {
		t.Skip("simulates minutes of a cluster")
	}
	for _, tt := range []struct{ size, deleted int }{{2, 2}, {3, 3}, {3, 2}} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			defer w.stopAll()
			winners, losers := w.splitClusters(tt.size)
			for i, n := range losers {
				if n.shutDown(); i < tt.deleted {
					must(t, os.RemoveAll(filepath.Join(n.dir, storeFile)))
				}
			}
			for _, n := range losers {
				n.start()
			}
			nodes := slices.Concat(winners, losers)
			w.until(time.Minute, fmt.Sprintf("%+v merged", tt), func() bool {
				return w.settled(nodes, min(len(nodes), VotersMax)) && hasOneOfEach(winners[0].q.State()) && all(nodes, reports("disagg=always"))()
			})
		})
	}
}

// Both leaders admit a new node. It must stay with the first while it catches up.
func TestNewNodeJoinsOneSideOfASplit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		w.splitClusters(2)
		n := w.node(5, func(c *Config) {
			c.Join = true
			c.fault = func(op string) error {
				if op == "snapshot" {
					wait(500 * time.Millisecond)
				}
				return nil
			}
		}).start()
		before := n.q.card().Incarnation
		w.until(15*time.Second, "it votes", func() bool { return n.q.Status().Counts(n.id) })
		if n.q.card().Incarnation != before {
			t.Error("it changed sides")
		}
	})
}

// Changes that the recovered node had missed are carried over, unless it has set another value since.
func TestRecoveryReportsWhatItDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		nodes := w.cluster(3, nil)
		defer w.stopAll()
		w.split([]int{1, 2}, []int{3})
		nodes[0].change(oneOfEach)
		must(t, nodes[2].q.Recover(t.Context()))
		nodes[2].change(set("slo_ttft_ms", "900"))
		w.heal()
		w.until(90*time.Second, "reported", all(nodes, reports("dropped: setting slo_ttft_ms=777 (now 900);")))
		w.converge(nodes, "slo_ttft_ms=900 prefix:p revoked:k assigned:m")
		for _, n := range nodes {
			aged := slices.Clone(n.q.merges.list())
			for i := range aged {
				aged[i].Dropped = time.Now().Add(-droppedShownFor)
			}
			must(t, n.q.merges.replace(nil, aged))
		}
		w.until(40*time.Second, "the report expires", all(nodes, noProblems))
	})
}

// Carrying over every item without a conflict loses nothing of either state.
func TestMergeLosesOnlyConflicts(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	word := func() string { return fmt.Sprint(rng.IntN(3)) }
	random := func() State {
		s := newMachine().State
		for range rng.IntN(4) {
			s.change(Change{Set: map[string]string{word(): word()}, Pin: word(), Revoke: word(),
				Assign: &Assignment{Model: word(), Digest: word(), All: rng.IntN(4) == 0, Nodes: []member.ID{nodeID(rng.IntN(3))}}})
		}
		return s
	}
	for range 500 {
		merged := random()
		want := mergeItems(realm{}, merged.clone())
		for _, it := range mergeItems(realm{}, random()) {
			if _, conflict := it.compare(merged); !conflict {
				merged.change(it.Change)
				want = append(want, it)
			}
		}
		for _, it := range want {
			if present, _ := it.compare(merged); !present {
				t.Fatalf("%s is missing from %+v", it, merged)
			}
		}
	}
}

func FuzzDecodeJournal(f *testing.F) {
	item := `{"from":{"cluster":"c"},"change":{"set":{"disagg":"never"}},"dropped":"2026-01-01T00:00:00Z"}`
	f.Add([]byte(`{"v":1,"items":[` + item + `]}`))
	f.Add([]byte(`{"v":1,"items":[` + strings.Repeat(item+",", 50) + `{"change":{"assign":{"model":"m"}}}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		items, _ := decodeJournal(bytes.NewReader(data))
		if report := droppedReport(items, State{}); len(report) > reasonBytesMax {
			t.Errorf("other nodes would refuse a report of %d bytes", len(report))
		}
	})
}

// The journal is in the format of release 0.2.0. Do not adapt it to a newer one.
func TestReleasedMergeJournalIsCarriedOver(t *testing.T) {
	const from = `"from":{"cluster":"former","generation":1,"tag":"t"}`
	const journal = `{"v":1,"items":[
		{` + from + `,"change":{"revoke":"k"}},
		{` + from + `,"change":{"set":{"slo_ttft_ms":"777"}}},
		{` + from + `,"change":{"assign":{"model":"m","digest":"d","all":true,"since":3}}},
		{` + from + `,"change":{"pin":"p"}},
		{` + from + `,"change":{"set":{"disagg":"always"}},"dropped":"2000-01-01T00:00:00Z"}]}`
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.stopAll()
		nodes := w.cluster(1, nil)
		nodes[0].shutDown()
		if err := os.WriteFile(filepath.Join(nodes[0].dir, "merge.json"), []byte(journal), 0o600); err != nil {
			t.Fatal(err)
		}
		nodes[0].start()
		w.until(20*time.Second, "carried over", func() bool { return hasOneOfEach(nodes[0].q.State()) })
		w.until(20*time.Second, "the dropped item is reported", all(nodes, reports("dropped: setting disagg=always")))
	})
}
