package fleet

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"tandem/cluster/member"
	"tandem/node/internal/reports"
	"tandem/scheduler"
)

func TestRestFollowsThePeers(t *testing.T) {
	for name, c := range map[string]struct {
		state         member.State
		load          string
		complete      bool
		idle, resting bool
		age           time.Duration
	}{
		"idle":          {member.Alive, `{"ready":true,"idle":true}`, true, true, true, 0},
		"busy or older": {member.Alive, `{"ready":true}`, true, true, false, time.Hour},
		"draining":      {member.Draining, `{"ready":true}`, true, true, false, time.Hour},
		"unheard":       {member.Alive, `{"ready":true,"idle":true}`, false, false, false, time.Hour},
		"failed":        {member.Failed, `{"ready":true}`, false, true, true, time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			fl := reportingPeers()
			fl.mu.views = map[member.ID]*view{"b": {member: member.Member{State: c.state}, sync: viewSync{complete: c.complete}}}
			if err := fl.learn("b", tellLoad, []byte(c.load), nil); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Hour)
			s, age := fl.env.Activity.State(), time.Since(fl.Snapshot()["b"].Reported)
			if s.Idle != c.idle || s.Resting != c.resting || age != c.age {
				t.Errorf("peer %s: idle %t, resting %t, report of age %v; want %+v", name, s.Idle, s.Resting, age, c)
			}
		})
	}
}

func TestWhenTheLoadIsSent(t *testing.T) {
	report := func(ready bool, drift int) Report {
		r := reports.LoadReport{Ready: ready, Idle: true, Models: []reports.ModelLoad{{Facts: reports.ModelFacts{Demand: float64(drift)}}},
			Memory:  &scheduler.Memory{HostBytes: int64(drift), Residents: []scheduler.Occupant{{Demand: float64(drift)}}},
			Planner: &reports.PlannerSays{Time: time.Unix(int64(drift), 0)}, Placing: &reports.PlacingReport{DiskBytes: int64(drift)}}
		gist, err := r.Gist()
		if err != nil || r.Models[0].Facts.Demand == 0 || r.Memory.Residents[0].Demand == 0 || r.Placing.DiskBytes == 0 {
			t.Fatalf("Gist left %+v, %v", r, err)
		}
		load, _ := json.Marshal(r)
		return Report{Load: load, Gist: gist}
	}
	same, drifted, changed := report(true, 1), report(true, 2), report(false, 1)
	told := teller{load: same.Load, gist: same.Gist}
	for i, c := range []struct {
		report  Report
		resting bool
		after   time.Duration
		want    bool
	}{
		{same, false, loadSilence - 1, false}, {same, false, loadSilence, true}, {drifted, false, 0, true},
		{same, true, time.Hour, false}, {changed, true, 0, true},
		{drifted, true, driftInterval - 1, false}, {drifted, true, driftInterval, true},
	} {
		if got := told.due(c.report, c.resting, told.told.Add(c.after)); got != c.want {
			t.Errorf("case %d: due is %t", i, got)
		}
	}
}
