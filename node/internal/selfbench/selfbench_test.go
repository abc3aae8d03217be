package selfbench

import (
	"encoding/json"
	"math"
	"reflect"
	"slices"
	"testing"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

func figures() SelfFigures {
	return SelfFigures{
		Prefill: []PrefillPoint{{64, 64 * 2.064}, {1024, 1024 * 3.024}}, // 2 ms, and 1 ms more for each 1,000 tokens before
		Decode:  []reports.DecodePoint{{Streams: 1, Context: 16, Ms: 10}, {Streams: 2, Context: 16, Ms: 12}, {Streams: 4, Context: 16, Ms: 16}}, DecodeLong: reports.DecodePoint{Streams: 1, Context: 1016, Ms: 15},
		Import: 1e9, Export: 2e9, Rounds: 3, At: time.Unix(1, 0).UTC(),
	}
}

func near(a, b float64) bool { return math.Abs(a-b) <= math.Abs(b)*0.02 }

// What is measured becomes the figures of the cost model again.
func TestFiguresOfPoints(t *testing.T) {
	f := figures()
	if first, doubles := f.prefillLine(); !near(first, 2) || !near(doubles, 1000) {
		t.Errorf("prefill: %g ms, doubles at %g; want 2 ms, 1,000", first, doubles)
	}
	if d := f.decodeDoubles(); !near(d, 2000) {
		t.Errorf("decode doubles at %g, want 2,000", d)
	}
	for streams, want := range map[float64]float64{0.5: 10, 1: 10, 1.5: 11, 3: 14, 9: 26} {
		if got := f.paceAt(streams); !near(got, want) {
			t.Errorf("%g streams: %g ms, want %g", streams, got, want)
		}
	}
	noisy := figures()
	noisy.Prefill, noisy.DecodeLong = []PrefillPoint{{64, 100}, {128, 400}}, reports.DecodePoint{Streams: 1, Context: 128, Ms: 40}
	if first, doubles := noisy.prefillLine(); first != 400.0/128 || doubles != 0 || noisy.decodeDoubles() != 0 {
		t.Errorf("of noise: %g ms, %g, %g", first, doubles, noisy.decodeDoubles())
	}
	f.Prefill[1].Ms = 1024 * 2.0
	f.DecodeLong.Ms = 10.1
	if first, doubles := f.prefillLine(); first != 2 || doubles != 0 || f.decodeDoubles() != 0 {
		t.Errorf("without a slope: %g ms, %g, %g", first, doubles, f.decodeDoubles())
	}
}

// The benchmark's line doubles at 1,000 tokens. Whatever requests of 20,000 tokens show replaces it.
func TestRequestsCorrectTheSlope(t *testing.T) {
	const tokens = 20_000
	for _, doubles := range []float64{0, 8000, 90_000} {
		st := engine.Stats{TokenTime: 3 * time.Millisecond, TokenDoubles: doubles, TokenPosition: tokens / 2, TokenSpread: tokens / math.Sqrt(12), TokensKnown: engine.RatesFull}
		r := blend(figures(), st)
		got, want := kvcache.EstimatePrefill(r.PrefillMs, r.PrefillDoubles)(0, tokens), kvcache.EstimatePrefill(3, doubles)(0, tokens)
		if !near(got.Seconds(), want.Seconds()) {
			t.Errorf("requests double at %g and take %v, but are estimated at %v", doubles, want, got)
		}
	}
}

func TestAFlatLineIsNotUnknown(t *testing.T) {
	f := figures()
	f.Prefill[1].Ms = 1024 * 2.0
	st := engine.Stats{TokenTime: 2 * time.Millisecond, TokensKnown: 4096, TokenPosition: 100}
	if r := blend(f, st); r.PrefillMs != 2 || r.PrefillDoubles != 0 {
		t.Errorf("after short prompts: %g ms, doubling at %g; want 2 ms and an unknown slope", r.PrefillMs, r.PrefillDoubles)
	}
	st.TokenPosition, st.TokenSpread = 2048, 1182
	if r := blend(f, st); r.PrefillMs != 2 || r.PrefillDoubles != flatDoubles {
		t.Errorf("after a long prompt: %g ms, doubling at %g; want 2 ms and a flat line", r.PrefillMs, r.PrefillDoubles)
	}
}

// A few slow steps change little of what was measured, many change all.
func TestRatesAreCorrected(t *testing.T) {
	st := engine.Stats{TokenTime: 20 * time.Millisecond, TokensKnown: 64, StepTime: 120 * time.Millisecond, StepWidth: 2, StepsKnown: 4}
	r := blend(figures(), st)
	if r.PrefillMs > 2.7 || r.Decode[0].Ms > 16 || r.Decode[0].Ms < 10 {
		t.Errorf("after a few steps that were ten times as slow: %+v", r)
	}
	st.TokensKnown, st.StepsKnown = engine.RatesFull, engine.RatesFull
	r = blend(figures(), st)
	if r.PrefillMs < 17 || !near(r.Decode[1].Ms, 12*correctionMax) || r.Import != 1e9 {
		t.Errorf("after many: %+v", r)
	}
	st.TokenDoubles, st.TokenPosition, st.TokenSpread = 4000, 512, 296 // prompts as long as the benchmark's
	if r := blend(figures(), st); !near(r.PrefillMs/r.PrefillDoubles, (20.0/4000*8+2.0/1000)/9) {
		t.Errorf("each token takes %g ms longer than the one before it", r.PrefillMs/r.PrefillDoubles)
	}
	long := engine.Stats{StepTime: 15 * time.Millisecond, StepWidth: 1, StepContext: 1016, StepsKnown: engine.RatesFull}
	if r := blend(figures(), long); !near(r.Decode[0].Ms, 10) {
		t.Errorf("after answers in long contexts, as fast as measured there: %g ms in a short one, want 10", r.Decode[0].Ms)
	}
	if r := onlineRates(st); r.PrefillMs != 20 || len(r.Decode) != 1 || r.Decode[0].Streams != 2 {
		t.Errorf("without a measurement: %+v", r)
	}
}

// It is measured anew if requests since say something else.
func TestFiguresAreDoubted(t *testing.T) {
	f := figures()
	for _, tt := range []struct {
		name string
		st   engine.Stats
		want bool
	}{
		{"no request", engine.Stats{}, false},
		{"a few that agree", engine.Stats{TokenTime: 2 * time.Millisecond, TokensKnown: 100, StepTime: 10 * time.Millisecond, StepWidth: 1, StepsKnown: 10}, false},
		{"a few slow prompts", engine.Stats{TokenTime: 4 * time.Millisecond, TokensKnown: 100}, true},
		{"a few slow tokens", engine.Stats{StepTime: 30 * time.Millisecond, StepWidth: 1, StepsKnown: 10}, true},
		{"many slow ones", engine.Stats{TokenTime: 4 * time.Millisecond, TokensKnown: 10_000, StepTime: 30 * time.Millisecond, StepWidth: 1, StepsKnown: 1000}, true},
	} {
		if got := f.doubtful(tt.st); got != tt.want {
			t.Errorf("%s: %v", tt.name, got)
		}
	}
}

func FuzzFigures(f *testing.F) {
	seed, err := json.Marshal(map[string]SelfFigures{"k": figures()})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(seed)
	f.Add([]byte(`{}`))
	f.Add([]byte(`{"k":{"prefill":[{"tokens":1,"ms":1e308}],"decode":[{"streams":1,"ms":1}]}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		figures, err := decodeFigures(data)
		if err != nil {
			return
		}
		for key, v := range figures {
			first, doubles := v.prefillLine()
			if !(first > 0) || doubles < 0 || math.IsNaN(doubles) || math.IsNaN(v.decodeDoubles()) || !(v.paceAt(3) > 0) {
				t.Errorf("%q: %+v gives %g, %g, %g", key, v, first, doubles, v.decodeDoubles())
			}
		}
		again, err := json.Marshal(figures)
		if err != nil {
			t.Fatal(err)
		}
		if second, err := decodeFigures(again); err != nil || !reflect.DeepEqual(figures, second) {
			t.Errorf("what was read is not what is written: %v", err)
		}
	})
}

// TestWiderFiguresStay: measuring one stream tells nothing new of several.
func TestWiderFiguresStay(t *testing.T) {
	f := SelfFigures{Decode: []reports.DecodePoint{{Streams: 1, Ms: 20}}}
	f.keepWider(SelfFigures{})
	f.keepWider(SelfFigures{Decode: []reports.DecodePoint{{Streams: 1, Ms: 10}, {Streams: 2, Ms: 12}, {Streams: 4, Ms: 18}}})
	if want := []reports.DecodePoint{{Streams: 1, Ms: 20}, {Streams: 2, Ms: 24}, {Streams: 4, Ms: 36}}; !slices.Equal(f.Decode, want) {
		t.Errorf("%v, want %v", f.Decode, want)
	}
}

// Saved CPU rates stay valid; GPU rates that timed only submission do not.
func TestDeviceKeyInvalidatesUnsynchronizedRates(t *testing.T) {
	for kind, valid := range map[string]bool{"cpu": true, "accel": true, "gpu": false, "igpu": false} {
		if key := deviceKey(engine.Device{Kind: kind, Description: "X"}); (key == kind+" X") != valid {
			t.Errorf("key %q: earlier rates should be valid: %v", key, valid)
		}
	}
}

// TestRatesOfAModelNeverUsed: a fast node must not count as slow for a model that only
// others have loaded so far.
func TestRatesOfAModelNeverUsed(t *testing.T) {
	list := []models.Model{{Size: 8 << 30}, {Size: 2 << 30}, {Size: 1 << 20}, {Size: 10 << 30}}
	measured := ModelRates{PrefillMs: 1, PrefillDoubles: 4000, Decode: []reports.DecodePoint{{Streams: 1, Ms: 10}, {Streams: 4, Ms: 16}}}
	slower := ModelRates{PrefillMs: 9, Decode: []reports.DecodePoint{{Streams: 1, Ms: 90}}}
	bySize := func(m models.Model) float64 { return float64(m.Size) }
	got := withGuesses(list, []ModelRates{{Disk: 7}, measured, {}, slower}, bySize)
	if g := got[0]; g.PrefillMs != 7.2 || g.Decode[0].Ms != 72 || g.Disk != 7 {
		t.Errorf("next to the larger one: %+v", g)
	}
	if got[1].PrefillMs != 1 || got[3].PrefillMs != 9 {
		t.Error("what was measured has changed")
	}
	if got[2].PrefillMs != 0 {
		t.Errorf("of a model that is much smaller: %+v", got[2])
	}
	if g := withGuesses(list[:2], []ModelRates{{}, measured}, bySize)[0]; g.PrefillMs != 4 || g.PrefillDoubles != 4000 || g.Decode[1].Ms != 64 {
		t.Errorf("of four times the size: %+v", g)
	}
	largeOnCPU := func(m models.Model) float64 { return float64(m.Size + 8*max(0, m.Size-4<<30)) }
	if g := withGuesses(list[:2], []ModelRates{measured, {}}, largeOnCPU)[1]; g.PrefillMs != 0.25 || g.Decode[0].Ms != 0.5 {
		t.Errorf("next to one that is half on the CPU: %+v", g)
	}
}
