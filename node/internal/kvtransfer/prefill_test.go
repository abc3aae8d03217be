package kvtransfer

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/xfer"
)

// TestFollowPrefill: whatever the node that computes says, whoever waits for its
// beginning hears of that once, or gets an error.
func TestFollowPrefill(t *testing.T) {
	for _, c := range []struct {
		said    []PrefillResponse
		begun   int
		problem string
		outcome xfer.Outcome
	}{
		{said: []PrefillResponse{{Accepted: true}, {Done: true}}, begun: 1},
		{said: []PrefillResponse{RefusedPrefill(&engine.QueueFullError{})}, problem: "full", outcome: xfer.PullBusy},
		{said: []PrefillResponse{RefusedPrefill(&xfer.PullError{Outcome: xfer.PullMismatch, Err: errors.New("q8_0")})}, problem: "q8_0", outcome: xfer.PullMismatch},
		{said: []PrefillResponse{RefusedPrefill(errors.New("no such model"))}, problem: "no such model", outcome: xfer.PullRefused},
		{said: []PrefillResponse{{Refused: "of old"}}, problem: "of old", outcome: xfer.PullRefused},
		{said: []PrefillResponse{{Done: true}}, problem: "unexpected message"},
		{said: []PrefillResponse{{Accepted: true}, {Accepted: true}}, begun: 1, problem: "unexpected message"},
		{said: []PrefillResponse{{Accepted: true}}, begun: 1, problem: "EOF"},
	} {
		var stream bytes.Buffer
		for _, part := range c.said {
			data, err := json.Marshal(part)
			if err != nil {
				t.Fatal(err)
			}
			if err := xfer.WriteMessage(&stream, data); err != nil {
				t.Fatal(err)
			}
		}
		begun := 0
		err := followPrefill(&stream, func() { begun++ })
		if begun != c.begun || (err == nil) != (c.problem == "") || err != nil && !strings.Contains(err.Error(), c.problem) {
			t.Errorf("%+v: begun %d times, %v; want %d, %q", c.said, begun, err, c.begun, c.problem)
		}
		if c.outcome != 0 && xfer.PullFailure(err).Outcome != c.outcome {
			t.Errorf("%+v: %v; want %v", c.said, err, c.outcome)
		}
	}
}
