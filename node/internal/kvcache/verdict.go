package kvcache

import "slices"

// divergenceMax separates rounding from wrong KV of a type. With four bits, a rounding error that moves a
// value to the next level is many times as large. tools/e2e/spot_checks.py measures both sides.
func divergenceMax(kvType string) float64 {
	if kvType == "q4_0" {
		return 3
	}
	return 1.5
}

// A window is wrong if alarmFailures of at most comparisonsMax comparisons fail.
const (
	alarmFailures  = 2
	comparisonsMax = 3
)

// verdict judges a window by its comparisons so far, of which there is at least one. Once it has
// decided, it returns the first, which continues the prompt itself, with the worst divergence that
// agrees with the decision: above the limit if the KV is wrong.
//
// Rounding can move one unlucky position far, and wrong KV can spare a lucky one. So one comparison
// decides only if it is far below the limit.
func verdict(evidence []KVComparison, limit float64) (_ KVComparison, decided bool) {
	out := evidence[0]
	if out.Divergence <= limit/2 {
		return out, true
	}
	var passed, failed []float64
	for _, c := range evidence {
		if c.Divergence > limit {
			failed = append(failed, c.Divergence)
		} else {
			passed = append(passed, c.Divergence)
		}
	}
	switch {
	case len(failed) >= alarmFailures:
		out.Divergence = slices.Max(failed)
	case len(passed) > comparisonsMax-alarmFailures:
		out.Divergence = slices.Max(passed)
	default:
		return KVComparison{}, false
	}
	return out, true
}
