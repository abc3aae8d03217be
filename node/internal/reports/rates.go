package reports

import "math"

// PointsMax bounds the measured points of one curve.
const PointsMax = 16

// DecodePoint is how long a token takes each of some streams with so many tokens before
// it.
type DecodePoint struct {
	Streams int     `json:"streams"`
	Context int     `json:"context"`
	Ms      float64 `json:"ms"`
}

// Plausible tells whether a time in ms can have been measured.
func Plausible(ms float64) bool { return ms > 1e-6 && ms < 1e9 }

// Rounded keeps three digits.
func Rounded(x float64) float64 {
	if x <= 0 || math.IsInf(x, 0) {
		return 0
	}
	unit := math.Pow(10, math.Floor(math.Log10(x))-2)
	return math.Round(x/unit) * unit
}
