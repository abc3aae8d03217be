package usage

import (
	"strings"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/internal/story"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/telemetry"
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

func TestAMachineThatHelpedIsNotCalledIdle(t *testing.T) {
	machines := []machine{{Peer: fleet.Peer{Member: member.Member{Name: "attic"}}}, {Peer: fleet.Peer{Member: member.Member{Name: "desk"}}}}
	for want, request := range map[string]telemetry.RequestTimeline{
		"attic 40 %":                        {Saved: contract.Savings{SharedWith: "attic", SharedTokens: 900, HelperTokens: 400}},
		"attic helped to read 9,000 tokens": {Saved: contract.Savings{SharedWith: "attic", SharedTokens: 900}}, // as 0.6.0 reports it
		"Without attic":                     {Saved: contract.Savings{SharedWith: "attic", SharedTokens: 10, HelperTokens: 5, SharedSeconds: 1}},
		"attic sent 9,000 tokens":           {Story: &story.Story{LentTokens: map[string]int{"attic": 900}}},
	} {
		request.Node = "desk"
		request.Model = "m"
		request.PromptTokens = 1000
		var rows []Row
		for range requestsForGains {
			rows = append(rows, requestRows(&request, time.Now())...)
		}
		r := summarize(rows, periods[2])
		r.Advice = advise(r, machines, periods[2])
		r.addGains(machines, periods[2])
		if told := strings.Join(append(r.Summary, r.Gains...), " "); !strings.Contains(told, want) || len(r.Advice) > 0 || r.Total.Tokens() != 10_000 {
			t.Errorf("want %q in %q, without the advice %q", want, told, r.Advice)
		}
	}
}
