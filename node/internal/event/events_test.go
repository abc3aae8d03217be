package event

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// TestRecentEventsAreBounded: the last ones are remembered, in order.
func TestRecentEventsAreBounded(t *testing.T) {
	h := NewHub("n")
	for i := range recentEvents + 40 {
		h.Emit(RequestParked{ID: fmt.Sprint(i)})
	}
	recent, _, end := h.Open()
	end()
	if len(recent) != recentEvents {
		t.Fatalf("%d events are remembered, want %d", len(recent), recentEvents)
	}
	for i, e := range recent {
		if want := fmt.Sprint(i + 40); e.Event.(RequestParked).ID != want {
			t.Fatalf("event %d is %v, want %s", i, e.Event, want)
		}
	}
}

func TestSubscribersMissNothingBetweenOldAndNew(t *testing.T) {
	h := NewHub("n")
	h.Emit(RequestParked{ID: "old"})
	recent, ch, end := h.Open()
	defer end()
	h.Emit(RequestParked{ID: "new"})
	if len(recent) != 1 || recent[0].Event.(RequestParked).ID != "old" {
		t.Fatalf("remembered: %v", recent)
	}
	if e := <-ch; e.Kind != "request_parked" || !strings.Contains(string(e.Data), `"node":"n"`) || !strings.Contains(string(e.Data), `"id":"new"`) {
		t.Fatalf("then came %s %s", e.Kind, e.Data)
	}
}

// Nothing is missed from the moment on in which the subscriber is told that it has begun.
func TestEventsSinceOpened(t *testing.T) {
	hub := NewHub("n")
	enough := errors.New("enough")
	err := hub.Subscribe(t.Context(), func() { hub.Emit(RequestMoved{ID: "r"}) }, func(name string, data []byte) error {
		if name != "request_moved" || !strings.Contains(string(data), `"r"`) {
			t.Errorf("%s %s", name, data)
		}
		return enough
	})
	if !errors.Is(err, enough) {
		t.Error(err)
	}
}
