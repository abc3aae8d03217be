package habit

import (
	"encoding/json"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
	_ "time/tzdata"
)

var monday = time.Date(2026, 6, 1, 0, 0, 0, 0, time.UTC)

// at is a clock time some days after monday.
func at(day int, hours float64) time.Time {
	return monday.AddDate(0, 0, day).Add(time.Duration(hours * float64(time.Hour)))
}

// use adds a request every ten minutes, each of which takes twenty.
func (h History) use(from time.Time, length time.Duration) History {
	for t := from; !t.After(from.Add(length)); t = t.Add(10 * time.Minute) {
		h = h.Add(Visit{Model: "m", Entry: "a", Node: "desk", First: t.Unix(), Last: t.Add(20 * time.Minute).Unix(), Longest: 900,
			Load: Load{Requests: 1, PromptTokens: 900, OutputTokens: 10, Milliseconds: 20 * 60_000}})
	}
	return h
}

func daily(count int, hour float64, length time.Duration) (h History) {
	for day := range count {
		h = h.use(at(day, hour), length)
	}
	return h
}

func (h History) next(now time.Time) UsualTime { return h.Forecasts(now)[0].Next }

func TestWakingNeedsMoreEvidenceThanLoading(t *testing.T) {
	for _, c := range []struct {
		days   int
		length time.Duration
		wakes  bool
	}{{1, time.Hour, false}, {2, time.Hour, false}, {3, time.Hour, true}, {1, 6 * time.Hour, true}} {
		usual := at(c.days, 9)
		u := daily(c.days, 9, c.length).next(at(c.days, 5))
		if !u.At.Equal(usual) || !u.Load.Contains(usual) || u.Wake.Contains(usual) != c.wakes || u.Last.Node != "desk" || u.Last.Longest != 900 {
			t.Errorf("%+v: %+v", c, u)
		}
	}
}

func TestAHabitThatEndedIsGivenUp(t *testing.T) {
	h, guesses := daily(21, 9, time.Hour), 0
	for day := 21; day < 28; day++ {
		if workday := day < 26; h.next(at(day, 8)).Load.Contains(at(day, 9)) && workday {
			guesses++
		}
	}
	if guesses < 2 || guesses > 3 {
		t.Errorf("%d wrong guesses in a working week, want 2 or 3", guesses)
	}
}

func TestAHabitThatMovedIsFollowed(t *testing.T) {
	h := daily(21, 9, 5*time.Hour)
	for day := 21; day < 24; day++ {
		h = h.use(at(day, 14), 5*time.Hour)
	}
	if u := h.next(at(24, 12)); !u.At.Equal(at(24, 14)) || !u.Wake.Contains(u.At) {
		t.Errorf("on the fourth day: %+v", u)
	}
}

func TestACoincidenceWakesNothing(t *testing.T) {
	var h History
	for day, hour := range []float64{9, 14, 9, 9} {
		h = h.use(at(day, hour), 5*time.Hour)
	}
	if u := h.next(at(4, 8)); !u.Load.Contains(at(4, 9)) || u.Wake.Contains(at(4, 9)) {
		t.Errorf("%+v", u)
	}
}

func TestWeekendsDiffer(t *testing.T) {
	var h History
	for _, day := range []int{0, 1, 2, 3, 4, 7, 8, 9, 10, 11} {
		h = h.use(at(day, 9), time.Hour)
	}
	if u := h.next(at(12, 8)); u.Load.Contains(at(12, 9)) {
		t.Errorf("on the second Saturday: %+v", u)
	}
	if u := h.next(at(14, 8)); !u.Wake.Contains(at(14, 9)) {
		t.Errorf("on the Monday after: %+v", u)
	}
}

func TestASessionThatHasBegunIsNotExpected(t *testing.T) {
	h := daily(3, 9, time.Hour).use(at(3, 8.5), 0)
	if u := h.next(at(3, 8.95)); u.Load.Contains(at(3, 8.95)) {
		t.Errorf("%+v", u)
	}
}

func TestAHabitAroundMidnight(t *testing.T) {
	h := History{}.use(at(0, 23.9), 0).use(at(2, 0.1), 0).use(at(2, 24), 0)
	for _, now := range []time.Time{at(3, 23.8), at(4, 0.1)} {
		if u := h.next(now); !u.At.Equal(at(4, 0)) {
			t.Errorf("at %v: %+v", now, u)
		}
	}
}

func TestAHabitKeepsItsClockTime(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	var h History
	for day := 20; day <= 28; day++ { // daylight saving time begins on the 29th
		h = h.use(time.Date(2026, 3, day, 9, 0, 0, 0, berlin), time.Hour)
	}
	want := time.Date(2026, 3, 29, 9, 0, 0, 0, berlin)
	if u := h.next(want.Add(-3 * time.Hour)); !u.At.Equal(want) {
		t.Errorf("expected at %v, want %v", u.At, want)
	}
}

func TestTheUsualLoad(t *testing.T) {
	h := daily(3, 9, time.Hour)
	busy, idle := h.Forecasts(at(3, 9.5))[0], h.Forecasts(at(3, 15))[0]
	if busy.Concurrency < 1.74 || busy.Concurrency > 1.76 || idle.Concurrency != 0 || idle.RequestsPerSecond != 0 {
		t.Errorf("seven requests of 20 minutes in 80: %+v; in the afternoon: %+v", busy, idle)
	}
	if idle.Recent.Requests != 7 || idle.Recent.PromptTokens != 7*900 {
		t.Errorf("the recent requests are %+v, want those of the last visit", idle.Recent)
	}
}

func TestNodesAgreeAfterMergingInAnyOrder(t *testing.T) {
	for seed := range uint64(50) {
		r, now := rand.New(rand.NewPCG(seed, 0)), monday
		nodes := make([]History, 3)
		for range 200 {
			now = now.Add(time.Duration(r.IntN(40*60)) * time.Second)
			i, j := r.IntN(3), r.IntN(3)
			began := now.Add(-time.Duration(r.IntN(3600)) * time.Second)
			nodes[i] = nodes[i].Add(Visit{Model: string(rune('m' + r.IntN(2))), Entry: string(rune('a' + i)), First: began.Unix(), Last: now.Unix(), Load: Load{Requests: 1}})
			nodes[j] = nodes[j].Merge(nodes[r.IntN(3)], now)
		}
		forward, backward := nodes[0].Merge(nodes[1], now).Merge(nodes[2], now), nodes[2].Merge(nodes[1], now).Merge(nodes[0], now)
		var requests int64
		for _, v := range forward {
			requests += v.Requests
		}
		if !slices.Equal(forward, backward) || requests != 200 {
			t.Fatalf("seed %d: %d of 200 requests; equal: %v", seed, requests, slices.Equal(forward, backward))
		}
	}
}

// A history may come from a peer or a damaged file.
func FuzzForecasts(f *testing.F) {
	data, _ := json.Marshal(daily(3, 9, time.Hour))
	f.Add(data)
	f.Add([]byte(`[{"first":-9e18,"last":9000000000000000000,"requests":1},{"first":1780304400,"last":1780304400,"requests":1,"ms":-5}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var h History
		_ = json.Unmarshal(data, &h) // what it has decoded so far will do
		now := at(3, 8)
		for _, forecast := range (History{}).Merge(h, now).Forecasts(now) {
			u := forecast.Next
			if !(forecast.Concurrency >= 0) || u.Load.Until.Sub(u.Load.From) > 2*loadMarginMax || u.Wake.Until.After(u.Load.Until) {
				t.Errorf("%+v", forecast)
			}
		}
	})
}
