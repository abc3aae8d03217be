package fleet

import (
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/models"
	"tandem/scheduler"
)

// A retrieval pipeline embeds its query and sends the chat at once.
func TestAnEndedRequestForAnotherModelIsNoLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fl := reportingPeers("b")
		chat, embedder := reports.Target{Model: models.Model{Name: "m", Digest: "d1"}}, reports.Target{Model: models.Model{Name: "e", Digest: "d2"}}
		b := fl.mu.views["b"]
		b.cards = []contract.Model{{Name: "e", Capabilities: []string{"embedding"}}}
		b.load.Models = append(b.load.Models, reports.ModelLoad{Name: "e", Digest: "d2", Ready: true, Loaded: true})
		_, job, err := fl.Router.PlacePooled(embedder, scheduler.Request{Tokens: 10})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		b.load.Models[1].Queued = 1
		report, _ := json.Marshal(b.load)
		others := func() int {
			if err := fl.learn("b", tellLoad, report, nil); err != nil {
				t.Fatal(err)
			}
			return len(fl.Router.computingLocked(b, b.model(chat, false), time.Now()))
		}
		if n := others(); n != 1 {
			t.Errorf("%d other models compute during the job, want 1", n)
		}
		fl.Router.Release(job)
		if n := others(); n != 0 {
			t.Errorf("%d other models compute after the job", n)
		}
	})
}

func TestTheEndOfAListedSequenceOutdatesTheReport(t *testing.T) {
	fl, m := reportingPeers("b"), reports.Target{Model: models.Model{Digest: "d1"}}
	finished, running := make(chan struct{}), make(chan struct{})
	close(finished)
	untrackFinished, untrackRunning := fl.Router.Track(m, 1, finished), fl.Router.Track(m, 2, running)
	if got := fl.Router.OwnTickets()["d1"]; !slices.Equal(got, []uint64{2}) {
		t.Errorf("the report lists %v, want only the running sequence", got)
	}
	if untrackFinished(); fl.Router.ReportOutdated() {
		t.Error("a sequence that was not listed outdated the report")
	}
	urgent := fl.urgent.next()
	untrackRunning()
	select {
	case <-urgent:
	default:
		t.Error("the next report waits for its tick")
	}
	if !fl.Router.ReportOutdated() {
		t.Error("the report that lists the sequence is still current")
	}
}
