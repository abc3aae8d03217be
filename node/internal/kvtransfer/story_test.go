package kvtransfer

import (
	"testing"
	"time"

	"tandem/internal/story"
	"tandem/node/internal/kvcache"
	"tandem/scheduler"
)

// A prompt with images is never offered to another node.
func TestAStoryBlamesNoPeerThatMayNotBeAsked(t *testing.T) {
	var b kvcache.Sequence
	new(Transfers).recordOptions(&b, scheduler.Decision{}, false)
	s := story.Build(story.Facts{Attempts: []story.Attempt{{Machine: "desk", Read: time.Now(), Prompt: 5000, KV: b.Facts()}}})
	if s.Reading != story.ReadLocal || s.Cause != "" {
		t.Errorf("%+v", s)
	}
}
