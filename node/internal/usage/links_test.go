package usage

import (
	"strings"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/internal/story"
	"tandem/node/internal/fleet"
	"tandem/node/internal/reports"
	"tandem/node/internal/telemetry"
)

func TestALinkIsAdvisedWhileItIsSlow(t *testing.T) {
	var rows []Row
	for _, link := range []story.FasterLink{{From: "desk", To: "attic", Seconds: 20}, {From: "attic", To: "desk", Seconds: 10}, {From: "sold", To: "desk", Seconds: 50}, {}} {
		rows = append(rows, linkRows(&telemetry.RequestTimeline{Story: &story.Story{FasterLink: link}}, time.Now())...)
	}
	const gain = "A 10 Gbit/s link between attic and desk would have saved about 30.0 s on 2 requests in the last 7 days."
	for goodput, want := range map[float64]string{0: gain, 115e6: gain + " Theirs carries 920 Mbit/s.", 600e6: ""} {
		machines := []machine{{Peer: fleet.Peer{Member: member.Member{ID: "a", Name: "attic"}}}, {Peer: fleet.Peer{Member: member.Member{ID: "d", Name: "desk"}}}}
		machines[1].Load.Links = []reports.LinkLoad{{From: "a", Goodput: goodput}}
		var r Report
		r.addLinks(rows, machines, periods[2])
		if got := strings.Join(r.Summary, "\n"); got != want {
			t.Errorf("at %.0f bytes/s: %q, want %q", goodput, got, want)
		}
	}
}
