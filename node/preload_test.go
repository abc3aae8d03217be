package node_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/engine/enginetest"
	"tandem/node/nodetest"
	"tandem/scheduler"
)

// With a habit as regular as that of household.Machine.Remember, a model is loaded within loadMargin
// of its usual time, and its machine is awake within wakeMargin.
const loadMargin, wakeMargin = 8*time.Minute + 10*time.Second, 4*time.Minute + 10*time.Second

// habitualPair is a hub, which remembers that the model "other" is used on desk at some time.
func habitualPair(t *testing.T, h *household.House, c change, deskFlags string, usual time.Time) (hub, desk *household.Machine) {
	t.Helper()
	hub = h.Add(household.Spec{Name: "hub", Flags: c.flags("--model " + h.Tiny + frugal)})
	hub.Remember("other", "desk", usual)
	hub.Start()
	hub.AwaitReady()
	desk = h.Start(household.Spec{Name: "desk", Flags: "--keep-alive 30s --self-bench off --model " + otherModel(h) + deskFlags, LoadTime: 10 * time.Second})
	h.Settle()
	if c.setting != "" {
		hub.Set(c.setting, c.value)
	}
	return hub, desk
}

func elapseUntil(t time.Time) { elapse(time.Until(t)) }

func hasLoaded(m *household.Machine, model string) bool {
	return slices.ContainsFunc(layoutStatus(m.Node).Planner.Models, func(p node.PlacementStatus) bool { return p.Model == model && p.Loaded })
}

func forecastOf(m *household.Machine, model string) scheduler.ModelForecast {
	for _, f := range layoutStatus(m.Node).Planner.Forecasts {
		if f.Model == model {
			return f
		}
	}
	return scheduler.ModelForecast{}
}

func observeUsualTime(t *testing.T, c change, deskFlags string) facts {
	return observe(t, func(t *testing.T, h *household.House) facts {
		usual := time.Now().Add(loadMargin + 2*time.Minute)
		hub, desk := habitualPair(t, h, c, deskFlags, usual)
		elapseUntil(usual)
		return facts{"loaded": hasLoaded(hub, "other"), "wakes": len(desk.Wakes())}
	})
}

func usualTimeScenario(t *testing.T, c change) facts { return observeUsualTime(t, c, "") }
func usualTimeAsleepScenario(t *testing.T, c change) facts {
	return observeUsualTime(t, c, " --sleep-after 30s")
}

func TestAMachineIsReadyAtTheUsualTime(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		usual := time.Now().Add(loadMargin + 2*time.Minute)
		hub, desk := habitualPair(t, h, bySetting("preload", "wake"), " --sleep-after 1m", usual)
		if elapseUntil(usual.Add(-wakeMargin)); !desk.Asleep() {
			t.Fatal("the desktop is awake too early")
		}
		elapseUntil(usual)
		mustComplete(t, hub, promptOf("other", 0, 10, 1))
		if waited := time.Since(usual); waited > time.Second || len(desk.Wakes()) != 1 {
			t.Errorf("the request took %v, after %d wakes", waited, len(desk.Wakes()))
		}
		if elapse(3 * time.Minute); !desk.Asleep() {
			t.Error("the desktop does not sleep after the session")
		}
		report := usageOf(t, hub, "week")
		p := report.Total.Preloads
		if p.Count != 1 || p.Used != 1 || p.SavedSeconds < 15 || p.SavedSeconds > 30 || p.AwakeSeconds < 180 || p.AwakeSeconds > 250 {
			t.Errorf("%+v; want one that saved a wake and a load, for about four minutes awake", p)
		}
		if text := strings.Join(report.Summary, " "); !strings.Contains(text, "1 of 1 preloads were used") {
			t.Errorf("summary: %s", text)
		}
	})
}

func TestAWrongGuessEndsAndIsCounted(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		usual := time.Now().Add(loadMargin + 2*time.Minute)
		hub, desk := habitualPair(t, h, bySetting("preload", "wake"), " --sleep-after 1m", usual)
		elapseUntil(usual.Add(loadMargin + time.Minute))
		if !desk.Asleep() || len(desk.Wakes()) != 1 || len(desk.Loads()) != 2 {
			t.Errorf("asleep %v after %d wakes and %d loads; want one wake, and one load after that of the start", desk.Asleep(), len(desk.Wakes()), len(desk.Loads()))
		}
		awake := time.Since(desk.Wakes()[0]) - desk.SleptSince(desk.Wakes()[0])
		if p := usageOf(t, hub, "week").Total.Preloads; p.Count != 1 || p.Used != 0 || p.SavedSeconds != 0 || p.AwakeSeconds < 0.9*awake.Seconds() || p.AwakeSeconds > 1.1*awake.Seconds() {
			t.Errorf("%+v; the desktop was awake for %v", p, awake)
		}
	})
}

func TestAPreloadYieldsToTheOwner(t *testing.T) {
	type machine = *household.Machine
	post := func(path, body string) func(machine) {
		return func(m machine) {
			if status, _, data := m.Post(path, body); status != http.StatusOK {
				t.Errorf("%s: %d %s", path, status, data)
			}
		}
	}
	for name, act := range map[string]func(machine){
		"stop":    post("/api/generate", `{"model":"other","keep_alive":0}`),
		"pause":   post("/admin/cluster/pause", `{}`),
		"suspend": machine.Suspend,
	} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				usual := time.Now().Add(wakeMargin + time.Minute)
				hub, desk := habitualPair(t, h, bySetting("preload", "wake"), " --sleep-after 1h", usual)
				if elapseUntil(usual.Add(-2 * time.Minute)); !hasLoaded(hub, "other") {
					t.Fatal("the model was not preloaded")
				}
				act(desk)
				loads := len(desk.Loads())
				if elapseUntil(usual.Add(wakeMargin)); len(desk.Loads()) != loads || len(desk.Wakes()) > 0 {
					t.Errorf("%d more loads, and %d wakes", len(desk.Loads())-loads, len(desk.Wakes()))
				}
			})
		})
	}
}

func TestAPreloadRestoresPrefixesAndLetsTheClusterRest(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		n := h.Start(household.Spec{Flags: "--keep-alive 30s --self-bench off --kv-touches 1 --model " + h.Tiny})
		prompt := promptOf(nodetest.Model, 0, 1100, 1)
		mustComplete(t, n, prompt)
		n.Shutdown()
		elapse(4 * time.Hour)
		usual := time.Now().Add(loadMargin + time.Minute)
		n.Remember(nodetest.Model, "n1", usual)
		n.Start()
		if elapse(50 * time.Second); hasLoaded(n, nodetest.Model) || layoutStatus(n.Node).KV.RAM.Blocks > 0 {
			t.Fatal("the model or its prefix is in memory before its time")
		}
		elapseUntil(usual)
		if s := layoutStatus(n.Node); !hasLoaded(n, nodetest.Model) || s.KV.RAM.Tokens < 1024 {
			t.Errorf("the plan is %+v, and RAM has %d tokens", s.Planner.Models, s.KV.RAM.Tokens)
		}
		if !n.Resting() {
			t.Error("the node does not rest while it waits")
		}
	})
}

func TestTheForecastSurvivesItsLeaderAndARestart(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(3, household.Spec{Flags: "--model " + h.Tiny + frugal})
		leader := slices.IndexFunc(nodes, func(m *household.Machine) bool { return m.Spec.Name == layoutStatus(m.Node).Planner.Says.Leader })
		want := time.Now().AddDate(0, 0, 1)
		mustComplete(t, nodes[leader], promptOf(nodetest.Model, 0, 300, 1))
		elapse(90 * time.Second)
		check := func(when string, m *household.Machine) {
			if f := forecastOf(m, nodetest.Model); f.Usual.Sub(want).Abs() > 2*time.Second || f.PromptTokens < 300 {
				t.Errorf("%s, the forecast is %+v; want a prompt of 300 tokens at %v", when, f, want)
			}
		}
		nodes[leader].CutPower()
		nodes = slices.Delete(nodes, leader, leader+1)
		elapse(90 * time.Second)
		if says := layoutStatus(nodes[0].Node).Planner.Says; says == nil {
			t.Fatal("no new leader plans")
		}
		check("under a new leader", nodes[0])
		for _, m := range nodes {
			m.CutPower()
		}
		if err := os.WriteFile(filepath.Join(nodes[1].DataDir(), "history", "habits.json"), []byte("{"), 0o600); err != nil {
			t.Fatal(err)
		}
		for _, m := range nodes {
			m.Start()
		}
		elapse(3 * time.Minute)
		check("after a restart with one damaged file", nodes[1])
	})
}

// Three clients share four slots, so the slots are never full. Prefill takes 2 s, and a step 20 ms.
func TestReplicasFollowTheTargets(t *testing.T) {
	for _, c := range []struct {
		ttft, itl  string
		replicated bool
		missed     string
	}{
		{"60000", "1000", false, ""},
		{"2500", "1000", true, "slo_ttft_ms 2500 is missed"},
		{"60000", "25", true, "slo_itl_ms 25 is missed"},
		{"500", "1000", true, "slo_ttft_ms 500 cannot be met"},
	} {
		t.Run(fmt.Sprint(c.ttft, ",", c.itl), func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				speed := enginetest.Options{StepTime: 19 * time.Millisecond, TokenTime: time.Millisecond}
				const flags = "--ctx 4096 --parallel 4 --kv-disk 0 --speculate off --disagg never --model "
				idle, owner := startPair(t, h, change{}, household.Spec{Flags: flags + h.Tiny, Engine: speed}, household.Spec{Flags: flags + otherModel(h), Engine: speed})
				owner.Set("slo_ttft_ms", c.ttft)
				owner.Set("slo_itl_ms", c.itl)
				mustComplete(t, owner, promptOf("other", 0, 1600, 60))
				elapse(70 * time.Second)
				during := make(chan scheduler.ModelForecast, 1)
				time.AfterFunc(10*time.Second, func() { during <- forecastOf(owner, "other") })
				keepAsking(t, owner, 3, 40*time.Second, func(topic int) string { return promptOf("other", topic, 1600, 60) })
				f := <-during
				if missed := strings.Join(f.Missed, "\n"); !strings.HasPrefix(missed, c.missed) || c.missed == "" && missed != "" || f.TTFTMs == 0 {
					t.Errorf("the forecast is %+v, want %q", f, c.missed)
				}
				if hasReplicaFile(idle.Node) != c.replicated {
					t.Errorf("replicated is %v, with the forecast %+v", !c.replicated, f)
				}
				total := usageOf(t, owner, "week").Total
				t.Logf("%+v; measured TTFT %.0f ms, ITL %.0f ms", f, 1000*total.MeanTTFT, 1000/total.DecodeRate)
			})
		})
	}
}
