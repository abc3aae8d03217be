package pipeline_test

import (
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"tandem/internal/capacity"
	"tandem/internal/household"
	"tandem/internal/trial"
	"tandem/node/engine"
	"tandem/node/engine/enginetest"
	"tandem/node/models/gguf/gguftest"
)

func trialModel() []byte {
	m := gguftest.Llama()
	m.Layers = 8
	return gguftest.Files(m.Writer())[0]
}

// tryLayouts returns the last report of a trial of "big".
func tryLayouts(t *testing.T, m machine) (r trial.LayoutReport) {
	t.Helper()
	resp, err := m.Client.Post(m.URL+"/admin/bench/layouts", "application/json", strings.NewReader(`{"model":"big"}`))
	if err != nil {
		return trial.LayoutReport{Interrupted: true}
	}
	defer resp.Body.Close()
	all, err := io.ReadAll(resp.Body)
	if err != nil {
		return trial.LayoutReport{Interrupted: true}
	}
	text := string(all)
	last := text[max(0, strings.LastIndex(text, `data: {"model"`)):]
	if err := json.NewDecoder(strings.NewReader(strings.TrimPrefix(last, "data: "))).Decode(&r); err != nil || resp.StatusCode != http.StatusOK {
		t.Errorf("%v: %s", err, text)
	}
	return r
}

func keptLayout(r trial.LayoutReport) string {
	for _, l := range r.Layouts {
		if l.Kept {
			return l.Layout
		}
	}
	return ""
}

// twoCards are equal but for their memory, and the larger was measured as the faster. tune changes the engine on the other.
func twoCards(h house, tune func(*enginetest.Options)) machine {
	card := func(name string, bytes int64, decode float64) engine.Device {
		return engine.Device{Name: name, Description: "card " + name, Kind: "gpu", FreeBytes: bytes, TotalBytes: bytes, Speed: capacity.Speed{Decode: decode, Prefill: 30 * decode}}
	}
	return machines(h, trialModel(), 1, oneSlot+" --split-mode layer", func(s *spec) {
		s.Cards = []engine.Device{card("GPU0", 8<<30, 500e9), card("GPU1", 4<<30, 400e9)}
		s.TuneEngine = func(o engine.LoadOptions, e *enginetest.Options) {
			if slices.Equal(o.GPUs, []string{"GPU1"}) {
				tune(e)
			}
		}
	})[0]
}

func faster(times float64) func(*enginetest.Options) {
	return func(e *enginetest.Options) {
		e.StepTime = time.Duration(float64(e.StepTime) / times)
		e.TokenTime = time.Duration(float64(e.TokenTime) / times)
	}
}

// servedOn answers a request, and returns the GPUs of the last load.
func servedOn(t *testing.T, m machine, want completion) string {
	t.Helper()
	sameChoices(t, complete(t, m, request("story", 20, "")), want)
	loads := m.Loads()
	return strings.Join(loads[len(loads)-1].Options.GPUs, "+")
}

func TestATrialKeepsTheFastestCardUntilTheCardsChange(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h house) {
		m := twoCards(h, faster(2))
		want := complete(t, m, request("story", 20, ""))
		r := tryLayouts(t, m)
		if keptLayout(r) != "n0 GPU1" || r.Layouts[1].Measured.Decode < 1.9*r.Layouts[0].Measured.Decode || r.Layouts[1].Predicted.Decode >= r.Layouts[0].Predicted.Decode {
			t.Fatalf("%+v", r)
		}
		m.Restart()
		if on := servedOn(t, m, want); on != "GPU1" {
			t.Errorf("after a restart on %s", on)
		}
		for range 60 { // no review moves it back
			<-time.After(30 * time.Second)
			if on := servedOn(t, m, want); on != "GPU1" {
				t.Fatalf("later on %s", on)
			}
		}
		m.Shutdown()
		m.Spec.Cards[1].Description = "another card"
		m.Start()
		m.AwaitReady()
		if on := servedOn(t, m, want); on != "GPU0" {
			t.Errorf("with another card on %s", on)
		}
	})
}

func TestATrialKeepsNoLayoutThatGainsLittleOrFails(t *testing.T) {
	for name, c := range map[string]struct {
		tune    func(*enginetest.Options)
		problem string
	}{
		"a twentieth faster": {faster(1.05), ""},
		"wrong":              {func(e *enginetest.Options) { faster(2)(e); e.Weights = 7 }, "differ"},
		"crash": {func(e *enginetest.Options) {
			e.FailDecode = func(int, *engine.Batch) error { return errors.New("a fault") }
		}, "a fault"},
		"hang": {func(e *enginetest.Options) { e.StepTime = 40 * time.Second }, "hung"},
	} {
		t.Run(name, func(t *testing.T) {
			household.RunAlways(t, func(t *testing.T, h house) {
				m := twoCards(h, c.tune)
				want := complete(t, m, request("story", 20, ""))
				r := tryLayouts(t, m)
				if r.Interrupted || keptLayout(r) != "n0 GPU0" || !strings.Contains(r.Layouts[1].Problem, c.problem) || (c.problem == "") != (r.Layouts[1].Problem == "") {
					t.Fatalf("%+v", r)
				}
				m.Restart()
				if on := servedOn(t, m, want); on != "GPU0" {
					t.Errorf("on %s", on)
				}
			})
		})
	}
}

func TestATrialMovesAModelToASplitThatIsFaster(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h house) {
		all := machines(h, trialModel(), 2, oneSlot+" --replica-disk 0", func(s *spec) {
			s.TuneEngine = func(o engine.LoadOptions, e *enginetest.Options) {
				if o.Stage != (engine.StageOptions{}) {
					faster(3)(e)
				}
			}
		})
		want := complete(t, all[0], request("story", 20, ""))
		var plan trial.LayoutReport
		if _, body := all[1].Get("/admin/bench/layouts?model=big"); json.Unmarshal([]byte(body), &plan) != nil || plan.RunsOn == "" {
			t.Errorf("the other node answers %s", body)
		}
		r := tryLayouts(t, all[0])
		if !strings.Contains(keptLayout(r), "pipeline") || r.Layouts[1].CopyBytes == 0 {
			t.Fatalf("%+v", r)
		}
		all[0].Restart()
		h.Settle()
		got := complete(t, all[0], request("story", 20, ""))
		if sameChoices(t, got, want); got.stages == "" {
			t.Error("after a restart it is whole")
		}
		all[1].Kill()
		<-time.After(time.Minute)
		sameChoices(t, complete(t, all[0], request("story", 20, "")), want)
	})
}

func TestWhateverEndsATrialLeavesTheKnownPlanAndItsCache(t *testing.T) {
	household.Run(t, func(t *testing.T, h house) {
		all := machines(h, trialModel(), 3, oneSlot+" --replica-disk 0", func(s *spec) {
			if s.Name == "n0" {
				s.Flags += " --stages 2"
			}
		})
		head, long := all[0], request(strings.Repeat("a long prompt ", 40), 8, "")
		want := complete(t, head, long)
		began := time.Now()
		if r := tryLayouts(t, head); r.Interrupted || len(r.Layouts) < 2 || !r.Layouts[0].Kept {
			t.Fatalf("%+v", r)
		}
		took, random, ended := time.Since(began), rand.New(rand.NewPCG(1, 1)), 0
		spare := all[slices.IndexFunc(all, func(m machine) bool { return !strings.Contains(want.stages, m.Spec.Name) })]
		for round := range 15 {
			report := make(chan trial.LayoutReport, 1)
			go func() { report <- tryLayouts(t, head) }()
			<-time.After(time.Duration(random.Float64() * float64(took)))
			victim := []machine{nil, head, spare}[round%3]
			if victim != nil {
				victim.Kill()
			}
			if victim != head {
				sameChoices(t, complete(t, head, long), want)
			}
			if r := <-report; r.Interrupted {
				ended++
			}
			if victim != nil {
				victim.Start()
				victim.AwaitReady()
			}
			h.Settle()
			got := complete(t, head, long)
			if sameChoices(t, got, want); got.stages != want.stages || got.Usage.Details.Cached == 0 {
				t.Fatalf("round %d: on %s with %d cached tokens, and before on %s", round, got.stages, got.Usage.Details.Cached, want.stages)
			}
			<-time.After(10 * time.Second) // its blocks reach the disk
		}
		if stored, _ := os.ReadFile(filepath.Join(head.DataDir(), "layouts.json")); ended < 5 || strings.Contains(string(stored), "stage on") {
			t.Errorf("%d trials were ended, and a lost machine must not count against a layout: %s", ended, stored)
		}
	})
}
