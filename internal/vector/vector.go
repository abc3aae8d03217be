// Package vector checks and scales embeddings.
package vector

import "math"

// Finite reports whether v has neither NaN nor an infinity.
func Finite(v []float32) bool { return squaredLength(v) < math.Inf(1) }

// Normalize scales v to length 1. A vector of zeros is not changed.
func Normalize(v []float32) {
	sum := squaredLength(v)
	if sum == 0 {
		return
	}
	scale := 1 / math.Sqrt(sum)
	for i, x := range v {
		v[i] = float32(float64(x) * scale)
	}
}

// squaredLength does not overflow for any finite float32 values.
func squaredLength(v []float32) (sum float64) {
	for _, x := range v {
		sum += float64(x) * float64(x)
	}
	return sum
}
