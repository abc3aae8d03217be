package kvtransfer

import (
	"testing"

	"tandem/internal/trial"
	"tandem/scheduler"
)

func TestOnlyATrialTakesAShareThatTheRouterDidNotChoose(t *testing.T) {
	forced := &trial.Control{Request: trial.Request{Source: trial.Shared, From: "b"}}
	shares, local, shared := []scheduler.Share{{Helper: "b"}}, scheduler.Way{Kind: scheduler.Local}, scheduler.Way{Kind: scheduler.Shared}
	for name, d := range map[string]scheduler.Decision{
		"too short": {ShortShares: shares},
		"slower":    {Shares: shares, Ways: []scheduler.Way{local, shared}},
		"faster":    {Shares: shares, Ways: []scheduler.Way{shared, local}},
	} {
		if got := chosenShare(d, nil) != nil; got != (name == "faster") || chosenShare(d, forced) == nil {
			t.Errorf("%s: an ordinary request shares: %v; a trial gets %v", name, got, chosenShare(d, forced))
		}
	}
}
