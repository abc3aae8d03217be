package planner

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/engine"
	"tandem/node/internal/config"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

// peers has a and b of this release, and old, which carries out no plan.
func peers() map[member.ID]fleet.Peer {
	views := map[member.ID]fleet.Peer{}
	for _, id := range []member.ID{"a", "b", "old"} {
		v := fleet.Peer{Member: member.Member{ID: id, State: member.Alive}, Reported: time.Now(), Load: reports.LoadReport{Memory: &scheduler.Memory{}}}
		if id != "old" {
			v.Load.Placing = &reports.PlacingReport{}
		}
		views[id] = v
	}
	return views
}

func TestTheLeaderPlacesModelsIfItCan(t *testing.T) {
	views := peers()
	for leader, want := range map[member.ID]member.ID{"b": "b", "old": "a", "": "a"} {
		if got := coordinator(views, leader); got != want {
			t.Errorf("with the leader %q: %q, want %q", leader, got, want)
		}
	}
	lost := views["a"]
	lost.Member.State = member.Failed
	views["a"] = lost
	if got := coordinator(views, "a"); got != "b" {
		t.Errorf("with a lost leader: %q", got)
	}
}

func TestAPlanOutlivesAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &Planner{env: &proc.Env{ID: "a", Started: time.Now(), Config: config.Config{Planner: plannerAuto}}}
		views, led := peers(), quorum.Status{HasQuorum: true, Leader: "a"}
		expect := func(when string, q quorum.Status, want string) {
			t.Helper()
			if got := p.placingMode(q, quorum.State{}, views); got != want {
				t.Errorf("%s: %q, want %q", when, got, want)
			}
		}
		views["new"] = fleet.Peer{Member: member.Member{ID: "new", State: member.Alive}}
		expect("before all have reported", led, "")
		time.Sleep(settleTime)
		expect("when one never reports", led, plannerAuto)
		expect("under another leader", quorum.Status{HasQuorum: true, Leader: "b"}, "")
		expect("during an election", quorum.Status{}, "")
		time.Sleep(settleTime)
		expect("without quorum, for pins only", quorum.Status{}, plannerOff)
	})
}

func TestNamesOfOneFileArePlannedAsOne(t *testing.T) {
	v := peers()["a"]
	v.Load.Memory.Residents = []scheduler.Occupant{{Digest: "d"}}
	v.Load.Models = []reports.ModelLoad{
		{Name: "copy", Digest: "d", Facts: reports.ModelFacts{Copy: true}},
		{Name: "own", Digest: "d", Loaded: true, Slots: 4, Running: 4, Queued: 1},
		{Name: "not hashed yet"},
	}
	files := clusterNode(v).Files
	if len(files) != 1 || files[0].Copy || files[0].Slots != 4 || files[0].Requests != 5 {
		t.Errorf("want one file of the owner's, with 4 slots and 5 requests: %+v", files)
	}
}

func TestWorkIsCountedByDigest(t *testing.T) {
	digests := map[string]string{}
	p := &Planner{Workload: &Workload{}, resolve: func(name string) (target reports.Target, _ error) {
		target.Digest = digests[name]
		return target, nil
	}}
	request := contract.RequestRecord{Model: "m", PromptTokens: 100, CachedTokens: 10, CompletionTokens: 5}
	p.Workload.RecordRequest(request)
	p.Workload.RecordRequest(contract.RequestRecord{Model: "m", PromptTokens: 100}) // it failed
	p.Workload.RecordPrefill("m", engine.Result{CachedTokens: 30})
	if got := p.Work(); len(got) != 0 {
		t.Errorf("before the file is hashed: %+v", got)
	}
	digests["m"] = "d"
	if got := p.Work(); len(got) != 1 || got[0] != (reports.Work{Digest: "d", Requests: 1, Prompt: 100, Cached: 40, Answer: 5}) {
		t.Errorf("%+v", got)
	}
	for i := range 2 * worksMax {
		request.Model = fmt.Sprint(i)
		digests[request.Model] = request.Model
		p.Workload.RecordRequest(request)
	}
	if got := len(p.Work()); got != worksMax {
		t.Errorf("%d models are reported", got)
	}
}
