package upstream

import (
	"cmp"
	"math"
	"time"

	"tandem/node/internal/contract"
	"tandem/node/internal/proc"
	"tandem/node/internal/upstream/client"
)

const (
	// decay is the weight that earlier measurements keep with each new one.
	decay = 0.8
	// prefillTokensMin is the shortest prefill that shows more than the fixed cost of a request.
	prefillTokensMin = 32
	// coldAfter is how long a model must have been idle for its server to have unloaded it.
	coldAfter = time.Minute
	// clearly is the factor from which two speeds count as different.
	clearly = 1.25
)

// speeds are the measurements of one model of a server.
type speeds struct {
	prefill, decode, hold ratio // ms per token, and per request
	unconfirmed           bool  // prefill is from one request that may have included a load
	reportsCached         bool  // the server has reported cached tokens, so its 0 means 0
}

// ratio is a moving average in which large samples count more.
type ratio struct{ ms, units float64 }

func sample(d time.Duration, units float64) ratio {
	if d <= 0 || units <= 0 {
		return ratio{}
	}
	return ratio{proc.Milliseconds(d), units}
}

func (r *ratio) add(s ratio) {
	if s.units > 0 {
		*r = ratio{r.ms*decay + s.ms, r.units*decay + s.units}
	}
}

// improve replaces the average by a sample that is clearly faster, or the first.
func (r *ratio) improve(s ratio) {
	faster := r.units == 0 || s.value()*clearly < r.value()
	if s.units > 0 && faster {
		*r = s
	}
}

// value is 0 without a sample.
func (r ratio) value() float64 { return r.ms / math.Max(r.units, math.SmallestNonzeroFloat64) }

// slowdown is how much longer a token is assumed to take with several streams. Servers do not
// report it, and live traffic is too noisy to fit it.
func slowdown(kind client.Kind, streams int) float64 {
	if kind == client.VLLM || kind == client.SGLang {
		return 1 + 0.05*float64(streams-1)
	}
	return 1 + 0.25*float64(streams-1)
}

// mayLoadLocked reports whether a new request could include a load that the server does not report.
// llama-swap and LM Studio load a model on demand, and unload it when idle or for another one.
func (s *server) mayLoadLocked(model string, q *queue) bool {
	if s.mu.kind != client.Generic && s.mu.kind != client.LMStudio {
		return false
	}
	if q.running > 0 { // it waits for the load that an earlier request began
		return q.lastOutput.Before(s.mu.busySince)
	}
	return s.mu.lastModel != model || time.Since(q.lastEnd) > coldAfter
}

// addPrefill takes a sample. One that may include a load can raise the average only a little. If it
// is the first, it serves as a lower bound of the speed until the next one.
func (s *speeds) addPrefill(measured ratio, cold bool) {
	switch {
	case measured.units == 0:
	case s.prefill.units == 0:
		s.prefill, s.unconfirmed = measured, cold
	case s.unconfirmed:
		if !cold || measured.value() < s.prefill.value() {
			s.prefill = measured
		}
		s.unconfirmed = false
	default:
		if cold {
			measured.ms = min(measured.ms, clearly*s.prefill.value()*measured.units)
		}
		s.prefill.add(measured)
	}
}

// measure takes the speeds of a request that succeeded.
func (sl *slot) measure(r contract.Result) {
	sl.server.mu.Lock()
	defer sl.server.mu.Unlock()
	q := sl.queue
	q.reportsCached = q.reportsCached || r.CachedTokens > 0 || sl.model.Kind == client.Llama
	streams := max((sl.streams+q.running)/2, 1)
	prefill := sl.prefillSample(r)
	decode := sample(r.Decode, float64(r.CompletionTokens-1)*slowdown(sl.model.Kind, streams))
	if sl.call.Probe { // it is short, so it only corrects figures that are too slow
		q.prefill.improve(prefill)
		q.decode.improve(decode)
		q.unconfirmed = q.unconfirmed && sl.cold
		return
	}
	q.addPrefill(prefill, sl.cold)
	if !sl.decodedBesidePrefill() || q.decode.units == 0 {
		q.decode.add(decode)
	}
	q.hold.add(sample(time.Since(sl.began)-r.Load, 1))
}

// decodedBesidePrefill reports whether other prompts have slowed the response. The scheduler adds
// that by itself.
func (sl *slot) decodedBesidePrefill() bool {
	q := sl.queue
	return q.lastOutput.After(sl.output) || q.prefilling > 0
}

// prefillSample is the prefill of a request without its wait for earlier prompts on the server.
func (sl *slot) prefillSample(r contract.Result) ratio {
	computed := float64(r.PromptTokens - r.CachedTokens)
	if !sl.queue.reportsCached { // the prediction stands in
		computed *= 1 - float64(sl.call.Cached)/float64(max(sl.call.Tokens, 1))
	}
	if computed < prefillTokensMin {
		return ratio{}
	}
	own := cmp.Or(sl.output, time.Now()).Sub(sl.began) - sl.behind // an embedding has no output
	share := r.Prefill / time.Duration(max(sl.streams, 1))         // if all of them were prefilled together
	return sample(min(r.Prefill, max(own, share)), computed)
}
