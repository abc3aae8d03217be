package planner

import (
	"math"
	"time"

	"tandem/cluster/quorum"
	"tandem/internal/habit"
	"tandem/scheduler"
)

// The values of the setting preload, apart from its default, which loads on nodes that are awake.
const (
	preloadOff  = "off"
	preloadWake = "wake"
)

// restingForecast is how often the forecasts are renewed while no node has work.
const restingForecast = time.Minute

// forecast is a habit.Forecast with the file that its name means now.
type forecast struct {
	habit.Forecast
	digest string
}

// renewForecasts goes by names, so a habit carries over to a model's next version. It leaves out
// names that were deleted or belong to an upstream.
func (p *Planner) renewForecasts() {
	interval := scheduler.PlanEvery
	if p.env.Activity.State().Resting {
		interval = restingForecast
	}
	if time.Since(p.forecasted) < interval {
		return
	}
	p.forecasts, p.forecasted = nil, time.Now()
	all := p.usage.Visits().Forecasts(time.Now())
	for _, f := range all[:min(len(all), worksMax)] {
		if target, err := p.resolve(f.Model); err == nil && target.Digest != "" {
			p.forecasts = append(p.forecasts, forecast{f, target.Digest})
		}
	}
}

// addForecasts gives a step the targets and what is expected of each model.
func (p *Planner) addForecasts(in *scheduler.ClusterInput, state quorum.State) {
	p.renewForecasts()
	in.TTFTMs, in.ITLMs = settingMs(state, "slo_ttft_ms"), settingMs(state, "slo_itl_ms")
	now, preload := time.Now(), state.Value("preload")
	for _, f := range p.forecasts {
		e := scheduler.Expectation{Digest: f.digest, Recent: planLoad(f.Recent), Concurrency: int(math.Round(f.Concurrency)),
			Usual: f.Next.At, UsualNode: f.Next.Last.Node, UsualTokens: int(f.Next.Last.Longest)}
		if preload != preloadOff && f.Next.Load.Contains(now) {
			e.LoadUntil = f.Next.Load.Until
			e.Wake = preload == preloadWake && f.Next.Wake.Contains(now)
		}
		in.Expected = append(in.Expected, e)
	}
}

// usualRate is the requests per second that a model gets at this time of day.
func (p *Planner) usualRate(digest string) (rate float64) {
	for _, f := range p.forecasts {
		if f.digest == digest {
			rate += f.RequestsPerSecond
		}
	}
	return rate
}

func planLoad(l habit.Load) scheduler.PlanLoad {
	return scheduler.PlanLoad{Requests: float64(l.Requests), PromptTokens: float64(l.PromptTokens), CachedTokens: float64(l.CachedTokens), AnswerTokens: float64(l.OutputTokens)}
}
