package telemetry

import (
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/story"
	"tandem/node/internal/event"
)

func TestRecordsOfOlderReleasesGetAStory(t *testing.T) {
	for fields, want := range map[string]string{
		`"prefill":"attic","queue_seconds":2,"saved":{"remote_tokens":448}`: "attic read the prompt and sent the result to desk, which wrote the answer.",
		`"prefill":"attic","reason":"desk: 448 tokens prefilled by attic"`:  "desk read the prompt and wrote the answer.",
		`"moves":[{"from":"attic","to":"desk","tokens":4}]`:                 "attic read the prompt and began the answer. attic was interrupted after 4 tokens, and desk took over.",
		`"moves":[{"from":"attic","to":"desk"}]`:                            "attic was interrupted before the first token, and desk took over. desk read the prompt and wrote the answer.",
		`"endpoint":"embeddings","reason":"desk: x; other inputs on attic"`: "attic and desk read the inputs.",
		`"node":"vllm@desk"`: "The upstream server vllm@desk read the prompt and wrote the answer.",
		`"node":"","outcome":"rejected","error_code":"model_not_found"`: "The request was refused: model not found.",
	} {
		r := &RequestTimeline{Node: "desk", Began: time.Unix(1000, 0), Outcome: "stop", PromptTokens: 500, CompletionTokens: 10, Seconds: 4, TTFTSeconds: 2}
		if err := json.Unmarshal([]byte("{"+fields+"}"), r); err != nil {
			t.Fatal(err)
		}
		NewTimelines("desk", nil, nil).Restore([]*RequestTimeline{r})
		if quoted := `The router's reason was "` + r.Reason + `".`; slices.Contains(r.Story.Notes, quoted) != (r.Reason != "") {
			t.Errorf("%s: notes %q", fields, r.Story.Notes)
		}
		if r.Story.Summary != want || r.Story.Find(story.Waiting) != nil {
			t.Errorf("%s: %+v", fields, r.Story)
		}
	}
}

func TestAStoryHasTheRecordedTimes(t *testing.T) {
	for _, c := range []struct{ ttft, decode, wantDecode float64 }{{2, 2.5, 2.5}, {2, 0, 3}, {0, 0, 0}} {
		tl := NewTimelines("desk", nil, nil)
		tl.Listen(event.RequestFinished{ID: "r", Seconds: 5, TTFT: c.ttft, Decode: c.decode})
		if s := tl.Story(t.Context(), "r", ""); s.TTFTSeconds != c.ttft || s.DecodeSeconds != c.wantDecode {
			t.Errorf("%+v: %+v", c, s)
		}
	}
}

func TestAStoryKeepsTheTimeLostOnAnAliasFirstModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tl := NewTimelines("desk", nil, nil)
		began := time.Now()
		first := story.JournalOf(tl.Follow(t.Context(), "r"))
		time.Sleep(5 * time.Second)
		first.AddAttempt(story.Attempt{Machine: "attic", Began: began})
		fallback := story.JournalOf(tl.Follow(t.Context(), "r"))
		now := time.Now()
		fallback.AddAttempt(story.Attempt{Machine: "desk", Began: now, Read: now, Wrote: now, Written: 1})
		tl.Listen(event.RequestFinished{ID: "r", Seconds: 5})
		s := tl.Story(t.Context(), "r", "")
		if lost := s.Steps[0]; lost.Machine != "attic" || !lost.Failed || lost.Seconds != 5 || s.Reader != "desk" {
			t.Errorf("%+v", s)
		}
	})
}

func TestAStoryAwaitsTheEndOfItsRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tl := NewTimelines("desk", nil, nil)
		ctx := tl.Follow(t.Context(), "r")
		if tl.Story(ctx, "r", "app") != nil {
			t.Error("a running request has a story")
		}
		time.AfterFunc(storyWait/2, func() { tl.Listen(event.RequestFinished{ID: "r", Key: "app"}) })
		if tl.Story(ctx, "r", "app") == nil || tl.Story(ctx, "r", "") != nil {
			t.Error("the request's key, and only that, should get its story")
		}
	})
}
