package scheduler

import (
	"testing"

	"tandem/cluster/member"
)

func TestTheWorkedExampleOfTheChoice(t *testing.T) {
	for _, c := range []struct {
		shedQueueMs float64
		deskGuessed bool
		want        member.ID
	}{{1500, false, "shed"}, {1600, false, "desk"}, {1600, true, "attic"}} {
		s := State{Entry: "desk", Tuning: DefaultTuning()}
		scores := []Score{
			{Node: "attic", PrefillMs: 2000, DecodeMs: 1000, Cost: 3000},
			{Node: "desk", PrefillMs: 2100, DecodeMs: 1000, Cost: 3100, Guessed: c.deskGuessed},
			{Node: "shed", PrefillMs: 500, DecodeMs: 1400, Cost: 1900 + c.shedQueueMs, home: true},
		}
		if got := scores[s.choose(scores, 1)].Node; got != c.want {
			t.Errorf("%+v: %s", c, got)
		}
	}
}
