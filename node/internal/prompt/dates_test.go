package prompt

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"tandem/node/chat"
	"tandem/node/internal/contract"
)

var beforeMidnight = time.Date(2030, 1, 1, 23, 50, 0, 0, time.UTC)

// turns is a request whose messages alternate between the user and the assistant.
func turns(texts ...string) *contract.Request {
	r := &contract.Request{}
	for i, text := range texts {
		r.Messages = append(r.Messages, chat.Message{Role: []string{"user", "assistant"}[i%2], Content: text})
	}
	return r
}

func TestConversationKeepsItsDate(t *testing.T) {
	template, err := chat.Parse("{{ strftime_now('%d') }}{% for m in messages %} {{ m.content }}{% endfor %}", chat.Options{})
	if err != nil {
		t.Fatal(err)
	}
	foreign := turns("a", "b", "c")
	foreign.Tenant = "other"
	var dates Dates
	for _, step := range []struct {
		name    string
		minutes time.Duration
		request *contract.Request
		day     string
	}{
		{"the first turn", 0, turns("a"), "01"},
		{"the next, after midnight", 20, turns("a", "b", "c"), "01"},
		{"the same again", 21, turns("a", "b", "c"), "01"},
		{"another tenant", 22, foreign, "02"},
		{"examples that were never a request", 23, turns("x", "b", "c"), "02"},
		{"a new conversation with the same start", 24, turns("a"), "02"},
		{"the old one goes on", 75, turns("a", "b", "c", "d", "e"), "01"},
		{"after a pause", 140, turns("a", "b", "c", "d", "e", "f", "g"), "02"},
	} {
		p, err := RenderMessages(t.Context(), template, dates.Stamp(step.request, beforeMidnight.Add(step.minutes*time.Minute)))
		if err != nil || !strings.HasPrefix(p.Text(), step.day) {
			t.Errorf("%s: %q, %v, want day %s", step.name, p.Text(), err, step.day)
		}
	}
}

func TestEndlessConversationGetsOneNewDateADay(t *testing.T) {
	var dates Dates
	texts := []string{"start"}
	printed := map[time.Time]bool{}
	for now := beforeMidnight; now.Sub(beforeMidnight) < 72*time.Hour; now = now.Add(30 * time.Minute) {
		stamp := dates.Stamp(turns(texts...), now).Now
		if now.Sub(stamp) >= 24*time.Hour {
			t.Fatalf("at %v, the template prints %v", now, stamp)
		}
		printed[stamp] = true
		texts = append(texts, "response", "more")
	}
	if len(printed) != 3 {
		t.Errorf("three days had the times %v", printed)
	}
}

func TestDatesAreBounded(t *testing.T) {
	var dates Dates
	const requests = 3*datesKept + 1
	for i := range requests {
		dates.Stamp(turns(fmt.Sprint(i)), beforeMidnight)
	}
	if n := len(dates.recent) + len(dates.older); n > 2*datesKept {
		t.Errorf("%d requests are remembered", n)
	}
	next := turns(fmt.Sprint(requests-datesKept), "response", "more")
	if got := dates.Stamp(next, beforeMidnight.Add(time.Minute)).Now; !got.Equal(beforeMidnight) {
		t.Errorf("a recent conversation has the time %v", got)
	}
}
