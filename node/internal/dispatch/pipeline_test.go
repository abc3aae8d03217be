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
