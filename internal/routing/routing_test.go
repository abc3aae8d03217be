package routing

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/internal/fair"
	"tandem/scheduler"
)

var (
	epoch = time.Unix(1e9, 0)
	a, b  = Replica{Node: "a"}, Replica{Node: "b"}
)

func at(seconds float64) time.Time { return epoch.Add(time.Duration(seconds * float64(time.Second))) }

// marksOf has a mark every 100 tokens. Prompts share those of a system prompt.
func marksOf(system, own uint64) (marks []Mark) {
	for i := range uint64(6) {
		base := map[bool]uint64{true: system, false: own}[i < 3]
		marks = append(marks, Mark{Hash: 10*base + i, Tokens: 100 * int(i+1)})
	}
	return marks
}

func TestAnyOrderOfEventsLeavesNoLoad(t *testing.T) {
	for seed := range uint64(200) {
		rng, table, now := rand.New(rand.NewPCG(seed, 0)), NewTable(), epoch
		waiting := map[Reservation]int{} // the tokens of unfinished requests
		var open []Reservation
		for step := uint64(0); step < 100 || len(open) > 0; step++ {
			now = now.Add(time.Duration(rng.IntN(2)) * time.Second)
			switch i := rng.IntN(len(open) + 1); {
			case i == len(open) && step < 100:
				r, marks := a.Reserve(step, now), marksOf(1, 2+step)
				waiting[r] = rng.IntN(600)
				open = append(open, r)
				table.Placed(r, Placement{Tokens: waiting[r], Rate: float64(rng.IntN(3)) * 100, Marks: marks, Blocks: BlocksOf(marks), BlockTokens: MarkBlockTokens})
			case i == len(open):
			case rng.IntN(2) == 0:
				table.FirstToken(open[i], now)
				waiting[open[i]] = 0
			default:
				table.Ended(open[i], now)
				delete(waiting, open[i])
				open = slices.Delete(open, i, i+1)
			}
			var tokens int
			for _, n := range waiting {
				tokens += n
			}
			m := scheduler.Model{Slots: 2}
			table.DescribeServer(a, &m, Work{}, now)
			routed, q := table.Routed(a, nil), table.ServerQueue(a, nil, nil, now)
			unreported, _ := table.Unreported(a)
			counts := []int{m.Running + m.Queued, routed.Requests, unreported}
			if slices.Min(counts) != len(open) || slices.Max(counts) != len(open) || m.Waiting != tokens || routed.Prefill != tokens || m.Waiting+q.Tokens < 0 {
				t.Fatalf("seed %d, step %d: %d requests with %d tokens, but %v, %+v and %+v", seed, step, len(open), tokens, counts, routed, q)
			}
		}
		if got := table.Routed(a, nil); got != (scheduler.Routed{}) || !table.HasRoom(a, 1e6, now) {
			t.Fatalf("seed %d: %+v is left", seed, got)
		}
	}
}

func TestOnlyOverlappingRequestsAreRecentTraffic(t *testing.T) {
	for name, c := range map[string]struct {
		unfinished []Replica
		assists    bool
		counts     bool
	}{
		"alone":                           {},
		"beside one on its node":          {unfinished: []Replica{a}, counts: true},
		"beside one on another node":      {unfinished: []Replica{b}, counts: true},
		"beside one for another model":    {unfinished: []Replica{{Node: "a", Model: "other"}}},
		"the prefill of the only request": {unfinished: []Replica{b}, assists: true},
		"the prefill of one of two":       {unfinished: []Replica{b, b}, assists: true, counts: true},
	} {
		table := NewTable()
		earlier := a.Reserve(0, at(0))
		table.Placed(earlier, Placement{Tokens: 100})
		table.Ended(earlier, at(1))
		for i, replica := range c.unfinished {
			table.Placed(replica.Reserve(uint64(i), at(2)), Placement{Tokens: 100})
		}
		table.Placed(a.Reserve(0, at(3)), Placement{Tokens: 600, Rate: 100, Assists: c.assists})
		var want scheduler.Queue
		if c.counts {
			want = scheduler.Queue{Arrivals: 1.0 / 60, Busy: 0.1}
		}
		if got := table.WithTraffic(a, scheduler.Queue{}, at(3)); got != want {
			t.Errorf("%s: %+v, want %+v", name, got, want)
		}
	}
}

func TestAServerGetsTheNextLongPromptJustInTime(t *testing.T) {
	table := NewTable()
	table.Placed(a.Reserve(1, at(0)), Placement{Tokens: 10_000, Rate: 1000})
	for _, c := range []struct {
		seconds float64
		tokens  int
		want    bool
	}{{5, 100, false}, {9, 1000, true}, {9, 5000, false}, {9.95, 5000, true}} {
		if got := table.HasRoom(a, c.tokens, at(c.seconds)); got != c.want {
			t.Errorf("%d tokens after %v s: %t", c.tokens, c.seconds, got)
		}
	}
}

func TestFailuresDuringAPauseCountOnce(t *testing.T) {
	table := NewTable()
	for _, seconds := range []float64{0, 1, 6} {
		table.Failed(a, at(seconds))
	}
	if got := table.Faults(a, at(7)); got != (scheduler.Faults{Count: 2, Age: time.Second}) || table.Faults(b, at(7)).Count != 0 {
		t.Errorf("%+v", got)
	}
	table.Started(a, at(8))
	if table.Faults(a, at(8)).Paused() {
		t.Error("a restart keeps the faults")
	}
}

func TestTheCacheOfAServerIsPredicted(t *testing.T) {
	table := NewTable()
	send := func(r Replica, marks []Mark) Reservation {
		reserved, cached := r.Reserve(marks[5].Hash, epoch), table.Cached(r, marks, nil)
		table.Placed(reserved, Placement{Tokens: 1, Marks: marks, Cached: cached, Longest: cached})
		return reserved
	}
	for conversation := range uint64(6) {
		marks := marksOf(1, 2+conversation)
		table.FirstToken(send(a, marks), epoch)
		want := map[bool]int{true: 300}[conversation >= popularBranches]
		if got := table.ServerQueue(a, nil, marks, epoch).Popular; got != want || table.Cached(a, marks, nil) != marks[5] {
			t.Errorf("conversation %d: %d tokens are popular, want %d", conversation, got, want)
		}
	}
	cancelled := marksOf(1, 50)
	table.Ended(send(a, cancelled), epoch)
	if got := table.Cached(a, cancelled, nil); got != cancelled[2] {
		t.Errorf("a prompt that was never prefilled has %v cached", got)
	}
	if got := table.Cached(b, cancelled, []uint64{cancelled[4].Hash}); got != cancelled[4] {
		t.Errorf("the prompt of another entry node has %v cached", got)
	}
	for i := range uint64(marksKept) {
		table.FirstToken(send(a, marksOf(100+i, 100+i)), epoch)
	}
	if p := table.read(a).prefixes; table.Cached(a, cancelled, nil) != (Mark{}) || len(p.recent)+len(p.older) > 2*marksKept {
		t.Error("old prompts are never forgotten")
	}
}

func TestPruneKeepsBusyServers(t *testing.T) {
	table := NewTable()
	table.Placed(a.Reserve(1, epoch), Placement{Tokens: 1})
	for i := range nodesMax {
		table.Started(Replica{Node: member.ID(fmt.Sprint(i))}, epoch)
	}
	if forgotten := table.Prune(); len(forgotten) != nodesMax || slices.Contains(forgotten, a.Node) {
		t.Errorf("it forgot %d", len(forgotten))
	}
}

func TestAQueueLooksElsewhereOnlyWhenASlotTurns(t *testing.T) {
	table, line := NewTable(), NewQueued[*named](a.Node, at(10))
	table.SlotsReported(a, []uint64{1}, false, at(0))
	table.SlotsReported(b, []uint64{2}, false, at(0))
	look := func(seconds float64, wantStalled time.Duration, wantOpen bool) {
		t.Helper()
		stalls, open := table.Stalls([]Replica{a, b}, line.Look(at(seconds)), at(seconds))
		if stalls[1].Stalled != wantStalled || open != wantOpen {
			t.Errorf("at %v s: %+v, open: %t", seconds, stalls, open)
		}
	}
	look(12, 2*time.Second, false)
	table.SlotsReported(a, []uint64{3}, false, at(13))
	look(13, 3*time.Second, false)
	table.SlotsReported(b, []uint64{4}, false, at(14))
	look(15, time.Second, true)
	look(16, 2*time.Second, false)
	table.SlotsReported(b, nil, true, at(17))
	look(30, 0, true)
}

type named struct {
	Waiter
	name   string
	choice Choice
	seated bool
}

// script has each request's choice in the request, and records the review.
type script struct{ lines []string }

func (s *script) Choose(w *named, ahead Ahead) Choice {
	s.lines = append(s.lines, fmt.Sprintf("%s: a %d, b %d", w.name, ahead.Of("a").Tokens, ahead.Of("b").Tokens))
	return w.choice
}

func (s *script) CarryOut(w *named, action Action, node member.ID) bool {
	s.lines = append(s.lines, fmt.Sprint(map[Action]string{Begin: "begin on ", Move: "move to "}[action], string(node)))
	return !w.seated
}

func review(t *testing.T, line *Line[*named], requests []*named, want []string, wantLeft int) {
	t.Helper()
	for _, w := range requests {
		w.Ticket.Cost = 100
		line.Add(w)
	}
	var s script
	line.Review(nil, &s, epoch)
	if !reflect.DeepEqual(s.lines, want) || len(line.Waiters) != wantLeft {
		t.Errorf("%d are left after %q, want %d after %q", len(line.Waiters), s.lines, wantLeft, want)
	}
}

func TestAHeldRequestDoesNotPassAnotherForItsReplica(t *testing.T) {
	review(t, NewHeld[*named](), []*named{
		{name: "long", choice: Choice{Node: "a", Tokens: 900}},
		{name: "behind it", choice: Choice{Node: "a", Tokens: 10, Free: true}},
		{name: "elsewhere", choice: Choice{Node: "b", Tokens: 20, Free: true}},
		{name: "final", choice: Choice{Node: "a", Final: true}},
		{name: "urgent", choice: Choice{Node: "a", Tokens: 30, Free: true}, Waiter: Waiter{Ticket: fair.Ticket{Client: fair.NewClient("", fair.High)}}},
	}, []string{"urgent: a 0, b 0", "begin on a", "long: a 0, b 0", "behind it: a 900, b 0", "elsewhere: a 910, b 0", "begin on b", "final: a 910, b 0", "begin on a"}, 2)
}

func TestAQueuedRequestCountsOnlyThoseBeforeIt(t *testing.T) {
	line := NewQueued[*named]("a", epoch)
	review(t, line, []*named{
		{name: "stays", Waiter: Waiter{Tokens: 1}},
		{name: "too late", Waiter: Waiter{Tokens: 10}, choice: Choice{Node: "b", Tokens: 50}, seated: true},
		{name: "moves", Waiter: Waiter{Tokens: 100}, choice: Choice{Node: "b", Tokens: 500}},
		{name: "last", Waiter: Waiter{Tokens: 1000}},
	}, []string{"stays: a -1111, b 0", "too late: a -1110, b 0", "move to b", "moves: a -1100, b 0", "move to b", "last: a -1100, b 500"}, 3)
	if line.Due(epoch.Add(SettleTime-1)) || !line.Due(epoch.Add(SettleTime)) {
		t.Error("the next review does not wait for the other node's report")
	}
}
