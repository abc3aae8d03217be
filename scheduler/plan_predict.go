package scheduler

import "math"

// forecaster predicts the load of the next interval of the throughput loop by three
// predictors of which the one that has erred least lately counts. Lengths of prompts and
// answers, and what is cached, are as in the last interval that had requests.
type forecaster struct {
	last   PlanLoad // that had requests
	count  int      // intervals
	level  float64  // of the trend
	slope  float64
	errors [3]float64 // mean absolute error, older ones count less
	guess  [3]float64 // for the next interval
}

const (
	trendFor = 5 // intervals before the trend says anything
	// Weights of the newest interval.
	levelWeight, slopeWeight, errorWeight = 0.5, 0.2, 0.2
	// betterBy is how much less another predictor must err than the constant one.
	betterBy = 0.9
)

var predictors = [3]string{"constant", "trend", "season"}

// planInterval is that of the throughput loop.
const planInterval = planIntervals * PlanEvery

// add takes in an interval that ends now. usualRate is PlanInput.UsualRate.
func (f *forecaster) add(l PlanLoad, usualRate float64) {
	x := l.Requests
	if l.Requests > 0 {
		f.last = l
	}
	if f.count > 0 {
		for i := range f.errors {
			f.errors[i] += (math.Abs(f.guess[i]-x) - f.errors[i]) * errorWeight
		}
	}
	// Holt's linear trend.
	if f.count == 0 {
		f.level = x
	} else {
		before := f.level
		f.level += f.slope
		f.level += (x - f.level) * levelWeight
		f.slope += (f.level - before - f.slope) * slopeWeight
	}
	f.count++
	f.guess = [3]float64{x, x, x}
	if f.count >= trendFor {
		f.guess[1] = max(0, f.level+f.slope)
	}
	if usualRate > 0 {
		f.guess[2] = usualRate * planInterval.Seconds()
	}
}

// next is the demand that is expected, and who expects it.
func (f *forecaster) next() (demand, string) {
	best := 0
	for i := 1; i < len(f.errors); i++ {
		if f.count >= trendFor && f.errors[i] < f.errors[0]*betterBy && f.errors[i] < f.errors[max(best, 0)] {
			best = i
		}
	}
	l := f.last
	if l.Requests == 0 {
		return demand{}, predictors[best]
	}
	d := demandOf(l, planInterval)
	d.rps = f.guess[best] / planInterval.Seconds()
	return d, predictors[best]
}
