package scheduler_test

import (
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/scheduler"
)

// turn is one request to node 0 and a report that counts it, by the entry node's clock.
type turn struct {
	report, end time.Duration // when the report arrives and the request ends, after it was sent
	listed      bool          // the report has its ticket
}

// load is node 0's load as the entry node sees it after both events.
func (c turn) load() scheduler.Model {
	const reportDelay = 200 * time.Millisecond
	l, r := scheduler.NewLedger(), scheduler.Reservation{Node: nodeID(0), Model: "m", At: start, Ticket: 7}
	l.Reserve(r, 100)
	if c.end < c.report {
		l.Release(r, start.Add(c.end))
	}
	l.Reported(r.Node, start.Add(c.report-reportDelay), nil)
	if c.end >= c.report {
		l.Release(r, start.Add(c.end))
	}
	m := scheduler.Model{Name: "m", Ready: true, Slots: 4, Running: 1, Waiting: 100, Active: 900,
		PrefillRate: scheduler.Figure{Value: 300}, Decode: []scheduler.Pace{{Streams: 1, Ms: 28}}}
	var tickets []uint64
	if c.listed {
		tickets = []uint64{r.Ticket}
	}
	l.Correct(r.Node, r.Model, &m, tickets)
	return m
}

// nextTurn places a turn whose history is on node 0. Node 1 is idle, has a fast link to it, and
// differs only in its prefill rate.
func nextTurn(t *testing.T, home scheduler.Model, otherRate float64) scheduler.Decision {
	t.Helper()
	other := scheduler.Model{Name: "m", Ready: true, Slots: 4, PrefillRate: scheduler.Figure{Value: otherRate}, Decode: home.Decode}
	s := scheduler.State{Entry: nodeID(0), Transfers: true,
		Nodes: []scheduler.Node{{ID: nodeID(0), State: member.Alive, Models: []scheduler.Model{home}}, {ID: nodeID(1), State: member.Alive, Models: []scheduler.Model{other}}},
		Links: []scheduler.Link{{A: nodeID(0), B: nodeID(1), Goodput: scheduler.Figure{Value: 1e9}, RTTMs: scheduler.Figure{Value: 0.2}}}}
	d, err := scheduler.Place(s, scheduler.Request{Model: "m", Tokens: 1100, BlockTokens: 64, BytesPerToken: 1000, Expected: 16,
		Holdings: []scheduler.Holding{{Node: nodeID(0), Run: 14, FromRAM: 14}}})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestAConversationStaysAfterItsTurnHasEnded(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]turn{
		"the report precedes the end":         {400 * ms, 500 * ms, true},
		"the report follows the end":          {501 * ms, 500 * ms, true},
		"the report is delayed":               {3000 * ms, 500 * ms, true},
		"a short turn":                        {50 * ms, 100 * ms, true},
		"older node, report precedes the end": {400 * ms, 500 * ms, false},
		"older node, report follows the end":  {501 * ms, 500 * ms, false},
		"older node, short turn":              {50 * ms, 100 * ms, false},
		"older node, short turn, late report": {101 * ms, 100 * ms, false},
	} {
		home := c.load()
		if home.Running+home.Queued+home.Sent+home.Waiting+home.Active != 0 {
			t.Errorf("%s: the idle node has the load %+v", name, home)
		}
		if d := nextTurn(t, home, home.PrefillRate.Value); d.Node != nodeID(0) {
			t.Errorf("%s: the next turn moved: %s", name, d.Reason)
		}
	}
}

func TestLedgerCountsEachRequestOnce(t *testing.T) {
	const ended, open, foreign = 1, 2, 3
	type load struct{ running, queued, sent int }
	for name, c := range map[string]struct {
		tickets   []uint64
		got, want load
	}{
		"the open request is not listed yet": {[]uint64{ended}, load{running: 1}, load{sent: 1}},
		"the open request is listed":         {[]uint64{ended, open}, load{running: 2}, load{running: 1}},
		"another node's request stays":       {[]uint64{foreign}, load{running: 1}, load{running: 1, sent: 1}},
		"a request without a ticket stays":   {[]uint64{0}, load{running: 1}, load{running: 1, sent: 1}},
		"all choices end":                    {[]uint64{ended, ended, open}, load{running: 3}, load{running: 1}},
		"the queue moves up":                 {[]uint64{ended, open}, load{running: 1, queued: 1}, load{running: 1}},
	} {
		l := scheduler.NewLedger()
		first := scheduler.Reservation{Node: nodeID(0), Model: "m", At: start, Ticket: ended}
		l.Reserve(scheduler.Reservation{Node: nodeID(0), Model: "m", At: start, Ticket: open}, 10)
		l.Reserve(first, 10)
		l.Release(first, start)
		l.Reported(nodeID(0), start, nil)
		m := scheduler.Model{Running: c.got.running, Queued: c.got.queued}
		l.Correct(nodeID(0), "m", &m, c.tickets)
		if got := (load{m.Running, m.Queued, m.Sent}); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

func TestLedgerTrustsALaterReportOfAnOlderNode(t *testing.T) {
	l, r := scheduler.NewLedger(), scheduler.Reservation{Node: nodeID(0), Model: "m", At: start, Ticket: 7}
	l.Reserve(r, 10)
	l.Release(r, start.Add(time.Second))
	l.Reported(r.Node, start.Add(2*time.Second), nil)
	m := scheduler.Model{Running: 1}
	if l.Correct(r.Node, r.Model, &m, nil); m.Running != 1 {
		t.Error("a request that was reported a second after the end was taken for the ended one")
	}
}

func TestAConversationMovesOnlyForClearlyFasterPrefill(t *testing.T) {
	for rate, want := range map[float64]member.ID{300: nodeID(0), 345: nodeID(0), 375: nodeID(0), 450: nodeID(1)} {
		home := scheduler.Model{Name: "m", Ready: true, Slots: 4, PrefillRate: scheduler.Figure{Value: 300}, Decode: []scheduler.Pace{{Streams: 1, Ms: 28}}}
		if d := nextTurn(t, home, rate); d.Node != want {
			t.Errorf("300 against %g tokens/s: %s", rate, d.Reason)
		}
	}
}
