package simulation

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"testing"
	"time"

	"tandem/internal/activity"
	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
	"tandem/node/nodetest"
)

var weeks = flag.Int("weeks", 0, "how many seeds TestTwoWeeks runs, from -first on")

// live runs a routine on whole nodes, with a value of the setting preload. The history begins empty.
func live(t *testing.T, r routine, seed uint64, preload string) (result readiness) {
	household.Run(t, func(t *testing.T, h *household.House) {
		const flags = " --engine embedded --model "
		hub := h.Start(household.Spec{Name: "hub", Flags: flags + h.WriteModel(chat, gguftest.Llama().Bytes()), LoadTime: 5 * time.Second})
		desk := h.Start(household.Spec{Name: "desk", Flags: fmt.Sprint("--sleep-after ", deskSleepAfter, flags, h.WriteModel(coder, gguftest.Qwen3().Bytes())),
			GPU: 8 << 30, LoadTime: 20 * time.Second})
		h.Settle()
		hub.Set("preload", preload)
		midnight := time.Now().AddDate(0, 0, 1+int(seed%7)).Truncate(24 * time.Hour)
		hub.Shutdown() // idle days cost CPU time
		desk.Shutdown()
		time.Sleep(time.Until(midnight) - time.Hour)
		hub.Start()
		desk.Start()
		time.Sleep(time.Until(midnight))
		for i, u := range r.uses(seed, midnight) {
			time.Sleep(time.Until(u.at))
			asked := time.Now()
			hub.Chat("", nodetest.Conversation{}.Add("user", fmt.Sprint("Question ", i)).Body(u.model, `,"max_tokens":4`))
			if !u.first {
				continue
			}
			result.firsts++
			if waited := time.Since(asked); waited < time.Second { // any load takes longer
				result.ready++
			}
			h.Notef("the first request for %s took %v", u.model, time.Since(asked))
		}
		time.Sleep(time.Until(midnight.AddDate(0, 0, routineDays)))
		result.awake = time.Since(midnight) - desk.SleptSince(midnight)
		var usage node.UsageReport
		if status, body := hub.Get("/admin/usage?period=month"); status != http.StatusOK || json.Unmarshal([]byte(body), &usage) != nil {
			t.Fatalf("usage: %d %s", status, body)
		}
		t.Logf("seed %d, preload %s: %d of %d first requests found their model; the desktop was awake for %v. %s",
			seed, preload, result.ready, result.firsts, result.awake.Round(time.Minute), usage.Summary[min(2, len(usage.Summary)):])
		if model := replay(r, r.uses(seed, midnight), midnight, preload == "wake"); !result.agreesWith(model) {
			t.Errorf("whole nodes give %+v, but the replay of TestForecastsOfManyHouseholds gives %+v", result, model)
		}
	})
	return result
}

// agreesWith allows for the replay's whole minutes, and its instant wakes and loads.
func (r readiness) agreesWith(model readiness) bool {
	return max(r.ready-model.ready, model.ready-r.ready) <= 1 && (r.awake-model.awake).Abs() <= model.awake/100
}

// TestTwoWeeks holds whole nodes to the bounds of TestForecastsOfManyHouseholds. Every day counts,
// including those on which the habits are not known yet.
func TestTwoWeeks(t *testing.T) {
	if *weeks == 0 {
		t.Skip("takes about 12 minutes for each seed; run it with -weeks")
	}
	// Nearly all CPU time goes into the ticks of resting nodes. Slower ones only delay preloads.
	defer func(period time.Duration) { activity.RestPeriod = period }(activity.RestPeriod)
	activity.RestPeriod = time.Minute
	for _, c := range []struct {
		name               string
		routine            routine
		readyMin, extraMax float64
	}{{"habits", habitual, 80, 10}, {"random", haphazard, 0, 2}} {
		t.Run(c.name, func(t *testing.T) {
			var on, off readiness
			for seed := *firstSeed; seed < *firstSeed+uint64(*weeks); seed++ {
				on, off = on.plus(live(t, c.routine, seed, "wake")), off.plus(live(t, c.routine, seed, "off"))
			}
			t.Logf("%.1f %% of first requests found their model (%.1f %% without preloading), for %.1f %% more time awake", on.readyPercent(), off.readyPercent(), on.extraPercent(off))
			if on.readyPercent() < c.readyMin || on.extraPercent(off) > c.extraMax {
				t.Errorf("want at least %.0f %% for at most %.0f %% more time awake", c.readyMin, c.extraMax)
			}
		})
	}
}
