package simulation

import (
	"flag"
	"slices"
	"testing"
	"time"

	"tandem/internal/habit"
	"tandem/internal/need"
)

// replay runs a routine against the real forecast and a model of the two machines, minute by minute.
// That takes milliseconds, where TestTwoWeeks takes minutes.
func replay(r routine, uses []use, midnight time.Time, preload bool) (result readiness) {
	var history habit.History
	var forecasts []habit.Forecast
	var awakeUntil time.Time
	loadedUntil := map[string]time.Time{}
	for minute := range routineDays * 24 * 60 {
		now := midnight.Add(time.Duration(minute) * time.Minute)
		if preload && minute%(3*60) == 0 {
			forecasts = history.Forecasts(now)
		}
		for _, f := range forecasts {
			switch wake := r.onDesk(f.Model) && f.Next.Wake.Contains(now); {
			case wake && now.After(awakeUntil):
				awakeUntil = now.Add(deskSleepAfter)
			case wake && !now.Before(awakeUntil):
				awakeUntil = now.Add(time.Minute)
			}
			available := !r.onDesk(f.Model) || now.Before(awakeUntil)
			if available && f.Next.Load.Contains(now) && !now.Before(loadedUntil[f.Model]) {
				loadedUntil[f.Model] = f.Next.Load.Until
			}
		}
		for model := range loadedUntil {
			if r.onDesk(model) && !now.Before(awakeUntil) {
				delete(loadedUntil, model)
			}
		}
		for ; len(uses) > 0 && uses[0].at.Before(now.Add(time.Minute)); uses = uses[1:] {
			u := uses[0]
			if u.first {
				result.firsts++
			}
			if u.first && u.at.Before(loadedUntil[u.model]) {
				result.ready++
			}
			if loadedUntil[u.model] = now.Add(keepAlive); r.onDesk(u.model) {
				awakeUntil = now.Add(deskSleepAfter)
			}
			history = history.Add(habit.Visit{Model: u.model, First: u.at.Unix(), Last: u.at.Unix(), Load: habit.Load{Requests: 1}})
			forecasts = slices.DeleteFunc(forecasts, func(f habit.Forecast) bool { return f.Model == u.model })
		}
		if now.Before(awakeUntil) {
			result.awake += time.Minute
		}
	}
	return result
}

var households = flag.Int("households", 21, "how many households TestForecastsOfManyHouseholds replays for each routine")

// The two weeks begin on each weekday in turn, with an empty history. The bounds are for the sum over
// all households; the log has the spread.
func TestForecastsOfManyHouseholds(t *testing.T) {
	need.Slow(t)
	for _, c := range []struct {
		name               string
		routine            routine
		readyMin, extraMax float64
	}{
		{"habits", habitual, 80, 10},
		{"random", haphazard, 0, 2},
		{"random, both models on the desktop", routine{random: true, skipped: 0.25, unplanned: 0.5, chatOnDesk: true}, 0, 2},
		// These are harder, and are held only to the cost.
		{"twice the jitter", routine{jitter: 20 * time.Minute, skipped: 0.1}, 0, 10},
		{"unplanned sessions", routine{jitter: 10 * time.Minute, skipped: 0.1, unplanned: 0.15}, 0, 10},
		{"both models on the desktop", routine{jitter: 10 * time.Minute, skipped: 0.1, chatOnDesk: true}, 0, 10},
	} {
		var on, off readiness
		var ready, extra []float64
		for seed := range *households {
			midnight := time.Date(2026, 6, 1+seed%7, 0, 0, 0, 0, time.UTC)
			uses := c.routine.uses(uint64(seed), midnight)
			with, without := replay(c.routine, uses, midnight, true), replay(c.routine, uses, midnight, false)
			on, off = on.plus(with), off.plus(without)
			ready, extra = append(ready, with.readyPercent()), append(extra, with.extraPercent(without))
		}
		within := 0
		for i := range ready {
			if ready[i] >= c.readyMin && extra[i] <= c.extraMax {
				within++
			}
		}
		slices.Sort(ready)
		slices.Sort(extra)
		t.Logf("%s: %.1f %% of first requests found their model (%.1f %% without preloading; tenth percentile %.0f %%), for %.1f %% more time awake (90th percentile %.1f %%, most %.1f %%); %d households kept the bounds by themselves",
			c.name, on.readyPercent(), off.readyPercent(), ready[len(ready)/10], on.extraPercent(off), extra[len(extra)*9/10], slices.Max(extra), within)
		if on.readyPercent() < c.readyMin || on.extraPercent(off) > c.extraMax {
			t.Errorf("%s: want at least %.0f %% for at most %.0f %% more time awake", c.name, c.readyMin, c.extraMax)
		}
	}
}
