package engines

import (
	"context"
	"errors"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"tandem/internal/need"
	"tandem/node/engine"
	"tandem/node/engine/install"
	"tandem/node/internal/config"
	"tandem/node/models/gguf"
)

// faultyDriver has devices whose names are keys of faults; the CPU's is "".
type faultyDriver struct {
	engine.Driver
	devices []engine.Device
	faults  map[string]string
	loads   int
}

func (d *faultyDriver) Devices() []engine.Device { return slices.Clone(d.devices) }

func (d *faultyDriver) Load(_ context.Context, o engine.LoadOptions) (engine.Backend, error) {
	d.loads++
	fault := d.faults[strings.Join(o.GPUs, "")]
	if arch, only := strings.CutPrefix(fault, "wrong for "); only {
		if f, err := gguf.Open(o.Path); err == nil && f.Name == "probe "+arch {
			fault = "wrong"
		}
	}
	switch {
	case fault == "aborts":
		return nil, errors.New("the worker ended: no kernel image")
	case fault == "full":
		return nil, errors.New("CUDA error: out of memory")
	case o.Path == "damaged":
		return nil, errors.New("a tensor is missing")
	}
	return &faultyBackend{fault: fault}, nil
}

// faultyBackend has one byte of KV per token, and logits that depend on all of them.
type faultyBackend struct {
	engine.Backend
	fault   string
	kv      []byte
	onCrash func(*engine.CrashError)
}

type byteVocab struct{ engine.Vocab }

func (byteVocab) Size() int    { return 128 }
func (byteVocab) AddBOS() bool { return false }
func (byteVocab) Tokenize(text string, _ bool) ([]engine.Token, error) {
	return []engine.Token(text), nil
}

func (b *faultyBackend) Vocab() engine.Vocab                 { return byteVocab{} }
func (b *faultyBackend) Close()                              {}
func (b *faultyBackend) OnCrash(fn func(*engine.CrashError)) { b.onCrash = fn }
func (b *faultyBackend) Remove(engine.SeqID, int) bool       { b.kv = nil; return true }
func (b *faultyBackend) Info() engine.Info {
	return engine.Info{Context: 512, Batch: 512, StateBytes: testPrompt}
}

func (b *faultyBackend) NewSampler(engine.Sampling, []engine.Token, []engine.Token) (engine.Sampler, error) {
	return b, nil
}

func (b *faultyBackend) Decode(batch *engine.Batch) error {
	if milliseconds := map[string]int{"slow": 20, "timed": 10, "fast": 5}[b.fault]; milliseconds > 0 {
		time.Sleep(time.Duration(milliseconds) * time.Millisecond)
	}
	if b.fault == "compiles" {
		return &engine.CrashError{Kind: engine.CrashHang}
	}
	if n := len(batch.Tokens); b.fault == "wrong partial tile" && n > 64 && n%8 != 0 {
		b.fault = "wrong"
	}
	for _, token := range batch.Tokens {
		b.kv = append(b.kv, byte(token))
	}
	return nil
}

func (b *faultyBackend) Sample(_ int, _ engine.Sampler, pos int) (engine.Output, error) {
	var sum int
	for _, value := range b.kv[:pos] {
		sum += int(value)
	}
	noise := map[string]float64{"rounds": 0.01, "wrong": 0.5, "NaN": math.NaN()}[b.fault]
	if b.fault == "wrong decode" && pos > testPrompt {
		noise = 0.5
	}
	out := engine.Output{Logprob: &engine.Logprob{}}
	for token := range engine.Token(128) {
		logit := math.Sin(float64(sum)*float64(token)) + noise*math.Cos(float64(token))
		out.Logprob.Top = append(out.Logprob.Top, engine.TokenLogprob{Token: token, Logprob: float32(logit)})
	}
	return out, nil
}

func (b *faultyBackend) ExportState(_ engine.SeqID, dst []byte) error {
	copy(dst, b.kv)
	return nil
}

func (b *faultyBackend) ImportState(_ engine.SeqID, _ int, state []byte) error {
	if b.fault != "forgets" {
		b.kv = slices.Clone(state)
	}
	return nil
}

// machine is a selector whose stock engine has GPUs of one kind, named A and B.
func machine(c config.Config, kind string, gpus int, faults map[string]string) (*Selector, *faultyDriver) {
	d := &faultyDriver{devices: []engine.Device{{Name: "CPU", Kind: "cpu"}}, faults: faults}
	for _, name := range []string{"A", "B"}[:gpus] {
		d.devices = append(d.devices, engine.Device{Name: name, Description: "card " + name, Kind: kind, FreeBytes: 8 << 30, TotalBytes: 8 << 30})
	}
	s := New(c, deviceDriver{kind: "cpu"}, nil)
	s.open = func(dir string) (*Engine, error) { return &Engine{Name: "stock", Dir: dir, Driver: d}, nil }
	s.SaveSpeeds()
	return s, d
}

func installed(t *testing.T) config.Config {
	c := config.Config{DataDir: t.TempDir(), GPULayers: -1}
	if err := os.MkdirAll(c.DataDir+"/engines/current-"+install.Version, 0o755); err != nil {
		t.Fatal(err)
	}
	return c
}

func loadOnA(t *testing.T, s *Selector, path string) (engine.Backend, error) {
	return s.Default().Driver.Load(t.Context(), engine.LoadOptions{Path: path, GPULayers: -1, GPUs: []string{"A"}})
}

func TestFirstLoadTestsEveryGPU(t *testing.T) {
	for fault, reason := range map[string]string{"": "", "rounds": "", "full": "", "compiles": "", "aborts": "no kernel image",
		"wrong": "wrong values", "wrong decode": "wrong values", "wrong partial tile": "wrong values", "NaN": "failed the self-test", "forgets": "restoring KV"} {
		s, _ := machine(installed(t), "gpu", 2, map[string]string{"B": fault})
		_, err := loadOnA(t, s, "")
		excluded := s.Excluded()
		if reason == "" {
			if err != nil || len(excluded) > 0 {
				t.Errorf("%q: %v, %+v", fault, err, excluded)
			}
			continue
		}
		if !errors.Is(err, ErrReplaced) || len(excluded) != 1 || excluded[0].Device.Name != "B" || !strings.Contains(excluded[0].Reason, reason) {
			t.Errorf("%q: %v, %+v", fault, err, excluded)
		}
		if _, err := loadOnA(t, s, ""); err != nil || len(s.Default().Devices()) != 2 {
			t.Errorf("%q: %v on %v", fault, err, s.Default().Devices())
		}
	}
}

func TestGPUIsExcludedOnlyForTheKindThatFails(t *testing.T) {
	byProbe := map[string]gguf.Summary{"qwen35": {IsHybrid: true}, "qwen3moe": {Experts: 8}, "gemma4": {SlidingWindow: 512}, "llama": {Quantization: "Q4_K_M"}}
	for faulty := range byProbe {
		s, _ := machine(installed(t), "gpu", 2, map[string]string{"B": "wrong for " + faulty})
		if _, err := loadOnA(t, s, ""); !errors.Is(err, ErrReplaced) {
			t.Fatalf("%s: %v", faulty, err)
		}
		tested := s.Default()
		tested.SelfTest(t.Context()) // finds nothing new
		if x := s.Excluded(); s.Default() != tested || len(x) != 1 || !strings.Contains(x[0].Reason, "B (card B) failed the self-test for models with") {
			t.Fatalf("%s: %+v", faulty, x)
		}
		for probe, model := range byProbe {
			e, _ := s.For(model, false)
			again, _ := s.For(model, false)
			_, onA := e.Driver.Load(t.Context(), engine.LoadOptions{GPULayers: -1, GPUs: []string{"A"}})
			hasB := slices.ContainsFunc(e.Devices(), func(d engine.Device) bool { return d.Name == "B" })
			if e != again || onA != nil || hasB == (probe == faulty) {
				t.Errorf("B is wrong for %s: %s gets %v, and on A %v", faulty, probe, e.Devices(), onA)
			}
		}
	}
}

func TestModelWaitsOnlyForTheTestsOfItsKinds(t *testing.T) {
	s, d := machine(installed(t), "gpu", 2, map[string]string{"B": "wrong for qwen35"})
	load := func(model gguf.Summary) (loads int, err error) {
		before := d.loads
		_, err = s.Default().Driver.Load(t.Context(), engine.LoadOptions{GPULayers: -1, GPUs: []string{"A"}, SelfTests: TestsFor(model)})
		return d.loads - before, err
	}
	// The built-in model and one probe, each on the CPU and both GPUs, and then the model itself.
	for _, want := range []int{7, 1} {
		if loads, err := load(gguf.Summary{Quantization: "Q4_K_M"}); loads != want || err != nil {
			t.Errorf("%d loads, want %d: %v", loads, want, err)
		}
	}
	before := s.Default()
	if _, err := load(gguf.Summary{IsHybrid: true}); !errors.Is(err, ErrReplaced) || len(s.Excluded()) != 1 {
		t.Errorf("a recurrent model: %v, %+v", err, s.Excluded())
	}
	recurrent, _ := s.For(gguf.Summary{IsHybrid: true}, false)
	if !s.Default().Continues(before) || recurrent.Continues(before) {
		t.Error("only recurrent models should have to load again")
	}
}

func TestLaterFailuresFallBack(t *testing.T) {
	newer := gguf.Summary{NeedsEngine: "x"}
	s, d := machine(installed(t), "gpu", 1, map[string]string{})
	b, err := loadOnA(t, s, "")
	before := d.loads
	if _, again := loadOnA(t, s, ""); err != nil || again != nil || d.loads != before+1 {
		t.Fatalf("%v, %v; %d loads for the second model", err, again, d.loads-before)
	}
	if _, err := loadOnA(t, s, "damaged"); err == nil || errors.Is(err, ErrReplaced) || !s.Default().Stock() {
		t.Fatalf("a damaged model cost the GPU: %v", err)
	}

	d.faults["A"] = "wrong"
	b.(*faultyBackend).onCrash(&engine.CrashError{Kind: engine.CrashFault})
	_, err = loadOnA(t, s, "")
	stock, unsupported := s.For(newer, false)
	if !errors.Is(err, ErrReplaced) || s.Default().Stock() || unsupported != nil || stock.gpuRank() != 0 {
		t.Fatalf("after a crash: %v, %v, and the default is %s", err, unsupported, s.Default().Name)
	}

	d.faults[""] = "aborts"
	_, err = stock.Driver.Load(t.Context(), engine.LoadOptions{})
	s.looked = time.Time{}
	if _, unsupported = s.For(newer, false); !errors.Is(err, ErrReplaced) || unsupported == nil || !strings.Contains(unsupported.Error(), "no kernel image") {
		t.Errorf("with a broken engine: %v, %v", err, unsupported)
	}
}

func TestIntegratedGPUMustBeatTheCPU(t *testing.T) {
	for _, c := range []struct {
		fault     string
		gpuLayers int
		used      bool
	}{{"fast", -1, true}, {"slow", -1, false}, {"slow", 999, true}} {
		synctest.Test(t, func(t *testing.T) {
			settings := installed(t)
			settings.GPULayers = c.gpuLayers
			s, _ := machine(settings, "igpu", 1, map[string]string{"": "timed", "A": c.fault})
			if _, err := loadOnA(t, s, ""); (err == nil) != c.used || s.Default().Stock() != c.used {
				t.Errorf("%+v: %v", c, err)
			}
			restarted, d := machine(settings, "igpu", 1, nil)
			if restarted.Default().Stock() != c.used || d.loads > 0 {
				t.Errorf("%+v: after a restart the default is %s, after %d loads", c, restarted.Default().Name, d.loads)
			}
		})
	}
}

func TestRealEnginePassesTheSelfTest(t *testing.T) {
	dir := need.Engine(t)
	results, err := SelfTest(t.Context(), dir, nil)
	if err != nil || len(results) == 0 {
		t.Fatal(err)
	}
	for _, r := range results {
		if t.Log(r); r.Err != nil {
			t.Fail()
		}
	}
}

func TestCardsAreMeasuredAtEachStartUntilResultsAgree(t *testing.T) {
	c := installed(t)
	synctest.Test(t, func(t *testing.T) {
		for i, start := range []struct {
			a     string
			loads int
			ratio float64 // of the speeds of A and B
		}{{"full", 2, 0}, {"slow", 2, 0.25}, {"fast", 1, 1}, {"slow", 1, 1}, {"fast", 1, 1}, {"slow", 0, 1}} {
			s, d := machine(c, "gpu", 2, map[string]string{"A": start.a, "B": "fast"})
			e := s.Default()
			e.MeasureGPUs(t.Context())
			e.MeasureGPUs(t.Context())
			devices := e.Driver.Devices()
			ratio := devices[1].Speed.Decode / devices[2].Speed.Decode
			if d.loads != start.loads || !(math.Abs(ratio-start.ratio) < 0.01) || !slices.Equal(devices, e.Devices()) {
				t.Errorf("start %d: %d loads, %+v", i, d.loads, devices)
			}
		}
	})
}
