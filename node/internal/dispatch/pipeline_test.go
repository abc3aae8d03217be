package dispatch

import (
	"testing"

	"tandem/node/engine"
)

func TestRequestThatKeepsLosingStagesEnds(t *testing.T) {
	var s suspicion
	for attempt := 1; attempt <= 6; attempt++ {
		if err := s.record(t.Context(), nil, &engine.CrashError{Kind: engine.CrashStage}); (err != nil) != (attempt == 6) {
			t.Errorf("attempt %d: %v", attempt, err)
		}
	}
}

func TestOlderEntryNodeRetriesACrashingRequestOnlySoOften(t *testing.T) {
	var f forwardedCrashes
	r, crash := engine.Request{Label: "r", Tokens: []engine.Token{1}}, &engine.CrashError{Kind: engine.CrashFault, InFlight: true}
	for attempt := 1; attempt <= 4; attempt++ {
		if got := f.mayRetry(r, 0, crash); got != (attempt < 4) {
			t.Errorf("attempt %d: %v", attempt, got)
		}
	}
	if !f.mayRetry(r, 1, crash) {
		t.Error("a token did not clear the suspicion")
	}
}
