package telemetry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"tandem/internal/story"
	"tandem/node/internal/kvcache"
)

// A client can have the end of its response a moment before the request is recorded.
const storyWait, storyPoll = 2 * time.Second, 10 * time.Millisecond

// Follow returns the context under which a request records its story. It is called for each model
// that an alias tries.
func (t *Timelines) Follow(ctx context.Context, id string) context.Context {
	if kvcache.Internal(id) {
		return ctx
	}
	var journal *story.Journal
	t.note(id, func(r *RequestTimeline) {
		r.journal = cmp.Or(r.journal, &story.Journal{})
		journal = r.journal
	})
	journal.Abandon()
	return story.WithJournal(ctx, journal)
}

// Story returns the story of a recent request that was made with a key, or nil.
func (t *Timelines) Story(ctx context.Context, id, key string) *story.Story {
	ctx, cancel := context.WithTimeout(ctx, storyWait)
	defer cancel()
	for {
		s, running := t.findStory(id, key)
		if !running {
			return s
		}
		select {
		case <-time.After(storyPoll):
		case <-ctx.Done():
			return nil
		}
	}
}

func (t *Timelines) findStory(id, key string) (s *story.Story, running bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.mu.past {
		if r != nil && r.ID == id && r.Key == key {
			return r.Story, false
		}
	}
	return nil, t.mu.open[id] != nil
}

// EnsureStory builds the Story unless the request has one. entry is the node that received it.
func (r *RequestTimeline) EnsureStory(entry string) {
	if r.Story != nil {
		return
	}
	f := story.Facts{Entry: entry, Began: r.Began, Seconds: r.Seconds, Outcome: r.Outcome, Error: r.Error, Refused: r.Refused, Choices: r.choices,
		Pooled: r.Endpoint == "rerank" || strings.Contains(r.Endpoint, "embed")}
	if r.why != nil {
		f.Placement = *r.why
	} else if r.Reason != "" { // a record of an older release has only the header
		f.Notes = append(f.Notes, `The router's reason was "`+r.Reason+`".`)
	}
	if r.Miss != "" {
		f.Notes = append(f.Notes, "Cache miss: "+r.Miss+".")
	}
	switch {
	case r.journal != nil || r.Node == "":
		f.Delays, f.Attempts = r.journal.Entries()
	case f.Pooled:
		f.Attempts = []story.Attempt{r.pooledAttempt()}
	default:
		f.Attempts = r.attemptsFromTotals()
		if len(r.Moves) > 0 {
			f.Notes = append(f.Notes, "An older release recorded this request, so the time of its failover is estimated.")
		}
	}
	r.Story = story.Build(f)
	if r.TTFTSeconds > 0 {
		r.Story.TTFTSeconds = r.TTFTSeconds
		r.Story.DecodeSeconds = cmp.Or(r.DecodeSeconds, r.Seconds-r.TTFTSeconds)
	}
	r.journal = nil
	r.why = nil
}

func (r *RequestTimeline) after(s float64) time.Time { return r.Began.Add(seconds(s)) }

func isUpstream(node string) bool { return strings.Contains(node, "@") }

func (r *RequestTimeline) pooledAttempt() story.Attempt {
	a := story.Attempt{Machine: r.Node, Upstream: isUpstream(r.Node), Began: r.Began, Read: r.after(r.Seconds), Ended: r.after(r.Seconds),
		Load: seconds(r.LoadSeconds), Prefill: seconds(r.Seconds - r.LoadSeconds), Prompt: r.PromptTokens}
	var nodes []string
	if r.Split != nil {
		nodes = slices.Sorted(maps.Keys(r.Split.Tokens))
	} else if others := strings.Split(r.Reason, "; other inputs on ")[1:]; len(others) > 0 { // Split is not stored
		nodes = append(others, r.Node)
	}
	for _, node := range nodes {
		a.Parts = append(a.Parts, story.Part{Machine: node, Share: "its share"})
	}
	if len(nodes) == 1 { // the others failed
		a.Machine = nodes[0]
		a.Parts = nil
	}
	return a
}

// attemptsFromTotals reconstructs a request that release 0.5.0 or earlier recorded. Those kept the
// position of a failover, but not its time.
func (r *RequestTimeline) attemptsFromTotals() (attempts []story.Attempt) {
	timeOf := func(token int) time.Time {
		return r.after(r.TTFTSeconds + (r.Seconds-r.TTFTSeconds)*float64(token)/float64(max(r.CompletionTokens, 1)))
	}
	written, began, pipeline := 0, r.Began, r.Pipeline
	add := func(node string, until int, ended time.Time, loss story.Loss) {
		a := story.Attempt{Machine: node, Upstream: isUpstream(node), Parts: pipeline.Parts(), Began: began, Wrote: ended, Ended: ended, Written: max(0, until-written), Loss: loss}
		if a.Written > 0 || loss == "" && r.Outcome == "stop" && r.PromptTokens > 0 {
			a.Read = timeOf(written)
		}
		if written == 0 && !a.Read.IsZero() {
			r.describePrompt(&a)
		}
		attempts = append(attempts, a)
		written += a.Written
		began = ended
	}
	for _, m := range r.Moves {
		ended := timeOf(m.Tokens)
		if m.Tokens == 0 {
			ended = ended.Add(-seconds(r.QueueSeconds + r.PrefillSeconds))
		}
		add(m.From, m.Tokens, ended, story.Unexplained)
		pipeline = m.Pipeline
	}
	add(r.Node, r.CompletionTokens, r.after(r.Seconds), "")
	return attempts
}

func (r *RequestTimeline) describePrompt(a *story.Attempt) {
	a.Load = seconds(r.LoadSeconds)
	a.Queue = seconds(r.QueueSeconds)
	a.Prefill = seconds(r.PrefillSeconds)
	a.Prompt = r.PromptTokens
	r.Saved.Apportion(a, r.CachedTokens)
	if r.Prefill != "local" {
		a.Peer = r.Prefill
	}
	if len(r.Moves) > 0 { // the rest may belong to any attempt
		return
	}
	for _, f := range r.Fetches {
		a.KV.Transfers = append(a.KV.Transfers, f.Transfer())
	}
}
