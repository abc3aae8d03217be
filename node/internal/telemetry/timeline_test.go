package telemetry

import (
	"fmt"
	"testing"
	"time"

	"tandem/node/internal/contract"
	"tandem/node/internal/event"
)

func TestTimelinesAreBounded(t *testing.T) {
	tl := newTimelines(func() time.Time { return time.Unix(1000, 0) })
	for i := range 3 * timelinesOpen {
		tl.Listen(event.RequestPlaced{ID: fmt.Sprintf("open-%d", i)})
	}
	for i := range 3 * timelinesKept {
		id := fmt.Sprintf("r-%d", i)
		tl.Listen(event.RequestPlaced{ID: id, Decode: "n1"})
		for range 2 * movesKept {
			tl.Listen(event.KVMoved{ID: id})
			tl.Listen(event.RequestMoved{ID: id, To: "n2"})
		}
		tl.Listen(event.RequestFinished{ID: id, Seconds: 2})
	}
	if open, order := len(tl.mu.open), len(tl.mu.order); open > timelinesOpen || order > 2*timelinesOpen {
		t.Errorf("%d open, %d in order", open, order)
	}
	all := tl.Recent(0, timelinesKept)
	if len(all.Requests) != timelinesKept || all.Last != 3*timelinesKept {
		t.Fatalf("%d requests, the last is %d", len(all.Requests), all.Last)
	}
	for i, r := range all.Requests {
		if want := uint64(2*timelinesKept + i + 1); r.Seq != want || len(r.Fetches) != movesKept || len(r.Moves) != movesKept || r.Node != "n2" {
			t.Fatalf("%d: %+v", i, r)
		}
	}
	if got := tl.Recent(all.Last-2, timelinesKept).Requests; len(got) != 2 || got[1].Seq != all.Last {
		t.Errorf("after the last but two: %d", len(got))
	}
	if got := tl.Recent(0, 1).Requests; len(got) != 1 || got[0].Seq != all.Last {
		t.Errorf("the newest one: %d", len(got))
	}
	if got := tl.Recent(all.Last, 10).Requests; len(got) != 0 {
		t.Errorf("after the last: %d", len(got))
	}
	if r := all.Requests[0]; !r.Began.Equal(time.Unix(998, 0)) {
		t.Errorf("it began at %v", r.Began)
	}
}

// TestTimelineOfFailedPrefill: the events of a request may come in any order.
func TestTimelineOfFailedPrefill(t *testing.T) {
	tl := newTimelines(time.Now)
	for id, blocks := range map[string]int{"failed": 3, "made": 9} {
		tl.Listen(event.KVMoved{ID: id, From: "n2", Made: true, Wanted: 10, Blocks: blocks, Outcome: "lost"})
		tl.Listen(event.RequestPlaced{ID: id, Decode: "n1", Prefill: "n2"})
		tl.Listen(event.RequestFinished{ID: id, PromptTokens: 650, CompletionTokens: 1, Saved: contract.Savings{RemoteTokens: 64 * blocks}})
	}
	for _, r := range tl.Recent(0, 2).Requests {
		if want := map[string]string{"failed": "local", "made": "n2"}[r.ID]; r.Prefill != want {
			t.Errorf("%s: computed by %s, want %s", r.ID, r.Prefill, want)
		}
	}
}
