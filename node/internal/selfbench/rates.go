package selfbench

import (
	"slices"

	"tandem/internal/capacity"
	"tandem/node/engine"
	"tandem/node/internal/proc"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// ModelRates is how fast a model is on this node: what the self-benchmark measured,
// corrected by requests, of which more count more. 0 is unknown.
type ModelRates struct {
	PrefillMs      float64 `json:"prefill_ms"` // of a prompt's first token
	PrefillDoubles float64 `json:"prefill_doubles,omitempty"`
	// Decode is the time between tokens in short contexts, by streams; DecodeDoubles the
	// context at which it is twice that.
	Decode        []reports.DecodePoint `json:"decode,omitempty"`
	DecodeDoubles float64               `json:"decode_doubles,omitempty"`
	Import        float64               `json:"import_bytes_per_second,omitempty"`
	Export        float64               `json:"export_bytes_per_second,omitempty"`
	Disk          float64               `json:"disk_bytes_per_second,omitempty"` // at which kept blocks come from disk into memory
	Measured      *SelfFigures          `json:"measured,omitempty"`              // nil: only requests have told
	KVBytes       int                   `json:"kv_bytes_per_token,omitempty"`
}

// Half of the weight belongs to requests when they had so many prompt tokens, or
// steps, since the self-benchmark: with fewer, one slow moment would count too much.
const (
	tokensHalf = 2048
	stepsHalf  = 64
	// correctionMax bounds what requests make of measured decoding at other widths than
	// theirs.
	correctionMax = 4
)

// Rates are the rates of a model; st is of its engine, zero if it is not loaded.
func (b *Bench) Rates(m models.Model, st engine.Stats) ModelRates {
	r := onlineRates(st)
	if f, ok := b.Results(m); ok {
		r = blend(f, st)
	}
	if b.cache != nil {
		r.Disk = b.cache.DiskRate()
	}
	return r
}

// likeMax is by what factor the weights of two models may differ for one to tell of the
// other.
const likeMax = 8

// AllRates are the rates of all models of this node. One that was never computed here has
// those of the model next to it in size, by the bytes of the weights, which each token
// reads. Without any it would count as slow as it is on the nodes that know it, so that a
// fast node never got to know it.
func (b *Bench) AllRates(list []models.Model, stats map[string]engine.Stats) []ModelRates {
	known := make([]ModelRates, len(list))
	for i, m := range list {
		known[i] = b.Rates(m, stats[m.Name])
	}
	return withGuesses(list, known, b.decodeEffort)
}

// decodeEffort is the bytes of a model that a token reads. Those that miss the GPU count several times.
func (b *Bench) decodeEffort(m models.Model) float64 {
	return float64(m.Size) + float64(b.runner.WeightsOnCPU(m))*(capacity.GPUDecode/capacity.CPUDecode-1)
}

func withGuesses(list []models.Model, known []ModelRates, decodeEffort func(models.Model) float64) []ModelRates {
	out := slices.Clone(known)
	var measured []int
	for k, m := range list {
		if m.Size > 0 && known[k].PrefillMs != 0 && len(known[k].Decode) > 0 {
			measured = append(measured, k)
		}
	}
	for i, m := range list {
		if known[i].PrefillMs > 0 || len(known[i].Decode) > 0 || m.Size == 0 {
			continue
		}
		nearest := float64(likeMax)
		for _, k := range measured {
			ratio := float64(m.Size) / float64(list[k].Size)
			if apart := max(ratio, 1/ratio); apart < nearest {
				nearest = apart
				out[i] = known[k].scaled(ratio, decodeEffort(m)/decodeEffort(list[k]))
				out[i].Disk = known[i].Disk
			}
		}
	}
	return out
}

// Report puts the rates into a report. They are rounded, so that it does not change with every step.
func Report(r ModelRates, l *reports.ModelLoad) {
	l.TokenMs, l.Doubles = reports.Rounded(r.PrefillMs), reports.Rounded(r.PrefillDoubles)
	l.RAMRate, l.DiskRate = reports.Rounded(r.Import), reports.Rounded(r.Disk)
	l.LongDoubles = reports.Rounded(r.DecodeDoubles)
	for _, p := range r.Decode {
		l.Decode = append(l.Decode, reports.DecodePoint{Streams: p.Streams, Ms: reports.Rounded(p.Ms)})
	}
}

// scaled are the rates of a model with so many times the work for a prompt's token, and for a generated one.
func (r ModelRates) scaled(prefill, decode float64) ModelRates {
	out := ModelRates{PrefillMs: r.PrefillMs * prefill, PrefillDoubles: r.PrefillDoubles, DecodeDoubles: r.DecodeDoubles, Import: r.Import, Export: r.Export}
	for _, p := range r.Decode {
		p.Ms *= decode
		out.Decode = append(out.Decode, p)
	}
	return out
}

// onlineRates are those that requests alone tell.
func onlineRates(st engine.Stats) ModelRates {
	r := ModelRates{PrefillMs: proc.Milliseconds(st.TokenTime), PrefillDoubles: st.TokenDoubles, Import: st.RestoreRate, Export: st.ExportRate}
	if st.StepTime > 0 {
		r.Decode = []reports.DecodePoint{{Streams: max(1, int(st.StepWidth+0.5)), Ms: proc.Milliseconds(st.StepTime)}}
	}
	return r
}

// blend corrects what was measured by what requests since have told.
func blend(f SelfFigures, st engine.Stats) ModelRates {
	r := ModelRates{Measured: &f, Import: f.Import, Export: f.Export, DecodeDoubles: f.decodeDoubles()}
	r.PrefillMs, r.PrefillDoubles = f.prefillLine()
	if st.TokenTime > 0 {
		r.PrefillMs, r.PrefillDoubles = f.prefillSample().pooledWith(requestSample(st))
	}
	correct := 1.0
	if online := proc.Milliseconds(st.StepTime); online > 0 {
		ratio := online / f.paceOf(st)
		correct += (ratio - 1) * float64(st.StepsKnown) / float64(st.StepsKnown+stepsHalf)
		correct = min(max(correct, 1.0/correctionMax), correctionMax)
	}
	for _, p := range f.Decode {
		p.Ms *= correct
		r.Decode = append(r.Decode, p)
	}
	if st.RestoreRate > 0 {
		r.Import = st.RestoreRate
	}
	if st.ExportRate > 0 {
		r.Export = st.ExportRate
	}
	return r
}
