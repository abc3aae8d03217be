package usage

import (
	"strings"
	"testing"

	"tandem/cluster/member"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
)

func TestAVerdictNeedsDataAndGivesItsReason(t *testing.T) {
	machines := []machine{{Peer: fleet.Peer{Member: member.Member{Name: "attic"}}}, {Peer: fleet.Peer{Member: member.Member{Name: "desk"}}}}
	for name, c := range map[string]struct {
		attic Totals
		want  string
	}{
		"few requests":    {Totals{Requests: 4, Gain: Gain{Seconds: 53, BasisSeconds: 4}}, ""},
		"alone until now": {Totals{Requests: 90, Gain: Gain{BasisSeconds: 1}}, ""},
		"a gain":          {Totals{Requests: 5, Gain: Gain{Seconds: 53, BasisSeconds: 5}}, "53.0 s longer"},
		"one failover":    {Totals{Requests: 1, Gain: Gain{Seconds: 53, Failed: 1}}, "Without attic, 1 request"},
		"no overlap":      {Totals{Requests: 8, Gain: Gain{BasisSeconds: 8}}, "had the time"},
		"slower":          {Totals{Requests: 8, Gain: Gain{Seconds: -5, BasisSeconds: 8}}, "sooner"},
		"prefill in vain": {Totals{Saved: contract.Savings{RemoteTokens: 900}}, "faster link"},
	} {
		c.attic.PromptTokens = 900
		c.attic.DecodeSeconds = float64(c.attic.Requests)
		r := summarize([]Row{{Cell{Node: "attic"}, c.attic}, {Cell{Node: "desk"}, Totals{Requests: 10, PromptTokens: 100}}}, periods[2])
		r.addGains(machines, periods[2])
		if got := r.Nodes[0].Verdict; !strings.Contains(got, c.want) || (got == "") != (c.want == "") || len(r.Gains) != 1 {
			t.Errorf("%s: %q in %q", name, got, r.Gains)
		}
	}
}
