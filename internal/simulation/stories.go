package simulation

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"tandem/internal/story"
)

// judgeStory compares the story of an answered request with what its client saw.
func (w *world) judgeStory(entry *host, m *model, q query, began time.Time, r response) {
	told := w.request(entry, ownerKey, "/v1/requests/"+r.header.Get("X-Tandem-Request-Id")+"/story", nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	var s story.Story
	if !told.ok() || json.Unmarshal(told.body, &s) != nil {
		if told.refused() && entry.steady(began) { // a node may restart for an upgrade as soon as it is idle
			w.violateLocked(TrueStory, "%s has no story of its response: %v", entry.plan.Name, told)
		}
		return
	}
	w.house.Notef("story: %s", s.Summary)
	if m.Embedder {
		q.tokens = 0
	}
	if flaw := flawOf(&s, q.tokens, r); flaw != "" {
		w.violateLocked(TrueStory, "%s: %s", flaw, told.body)
	}
}

func flawOf(s *story.Story, tokens int, r response) string {
	written := map[string]int{}
	total := 0
	for _, step := range s.Steps {
		if step.Kind == story.Writing {
			written[step.Machine] += step.Tokens
			total += step.Tokens
		}
	}
	// A stream that opened early has no placement headers.
	began := cmp.Or(r.header.Get("X-Tandem-Node"), s.Writer)
	undisturbed := s.Find(story.Interrupted) == nil
	delivered := slices.ContainsFunc(s.Steps, func(step story.Step) bool { return step.From == s.Reader && step.Bytes > 0 })
	switch {
	case s.Reader == "" || s.Reading != story.ReadSplit && !strings.Contains(s.Summary, s.Reader):
		return "it does not say who read the prompt"
	case total < tokens || written[s.Writer] > tokens:
		return "its tokens are not those of the response"
	case tokens > 0 && undisturbed && s.Writer != began:
		return "it omits a failover from " + began
	case undisturbed && strings.Contains(r.header.Get("X-Tandem-Stages"), ",") && s.Reading != story.ReadSplit:
		return "it omits the stages"
	case slices.Contains([]story.Method{story.ReadRemote, story.ReadShared, story.ReadFetched}, s.Reading) && !delivered:
		return "it credits a machine that sent nothing"
	}
	return ""
}
