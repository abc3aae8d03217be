package draft

const (
	rateMemory  = 64 // trials
	priorWeight = 6  // trials
)

// Rate is a hit rate in which recent trials count most.
type Rate struct{ hits, trials float64 }

// Add records one trial.
func (r *Rate) Add(hit bool) {
	r.Fade(1.0 / rateMemory)
	r.trials++
	if hit {
		r.hits++
	}
}

// Fade forgets a fraction of all trials, which moves the estimate towards its prior.
func (r *Rate) Fade(fraction float64) {
	r.hits *= 1 - fraction
	r.trials *= 1 - fraction
}

// Estimate is the probability of a hit; it is prior before the first trial.
func (r *Rate) Estimate(prior float64) float64 {
	return (r.hits + prior*priorWeight) / (r.trials + priorWeight)
}

// Yield is the expected number of tokens from a step that verifies n draft tokens, each of
// which is right with the same probability.
func Yield(probability float64, n int) float64 {
	sum := 1.0
	for range n {
		sum = 1 + probability*sum
	}
	return sum
}
