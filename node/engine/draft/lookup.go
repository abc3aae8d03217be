package draft

import "math/bits"

// matchMax is the match length at which the search stops.
const matchMax = 32

// priors are the initial hit rates after matches of 1, 2-3, 4-7, 8-15, 16-31 and more tokens.
var priors = [...]float64{0.15, 0.3, 0.55, 0.8, 0.9, 0.96}

func class(length int) int { return bits.Len(uint(min(length, matchMax))) - 1 }

// Lookup predicts that a text continues as it did after the longest earlier occurrence of
// its suffix. It scores its prediction against every new token, drafted or not, so it learns
// its hit rate without a cost in model time. The zero value is ready for use.
type Lookup struct {
	seen   int // length of the text at the last Update
	next   int // index of the predicted token
	length int // tokens before next that equal the suffix; 0: no prediction
	rates  [len(priors)]Rate
}

// Update advances to a text that extends that of the previous call.
func (l *Lookup) Update(text []int32) {
	for ; l.length > 0 && l.seen < len(text); l.seen++ {
		hit := text[l.next] == text[l.seen]
		l.rates[class(l.length)].Add(hit)
		l.next, l.length = l.next+1, l.length+1
		if !hit {
			l.length = 0
		}
	}
	if l.seen = len(text); l.length == 0 { // a longest match that grew is still the longest
		l.next, l.length = longestMatch(text)
	}
}

// longestMatch prefers the latest of equal matches. It needs no index: see BenchmarkLookup.
func longestMatch(text []int32) (next, length int) {
	last := len(text) - 1
	if last < 1 {
		return 0, 0
	}
	for i, token := last-1, text[last]; i >= 0; i-- {
		if text[i] != token {
			continue
		}
		n := 1
		for n < matchMax && n <= i && text[i-n] == text[last-n] {
			n++
		}
		if n == matchMax {
			return i + 1, n
		}
		if n > length {
			next, length = i+1, n
		}
	}
	return next, length
}

// Propose writes up to n tokens that may follow the text of the last Update to dst[:0]. It
// stops before a negative token, which is part of an image.
func (l *Lookup) Propose(dst, text []int32, n int) []int32 {
	dst = dst[:0]
	for i := l.next; l.length > 0 && len(dst) < n; i++ {
		switch {
		case i >= len(text): // a loop
			dst = append(dst, dst[i-len(text)])
		case text[i] < 0:
			return dst
		default:
			dst = append(dst, text[i])
		}
	}
	return dst
}

// Yield is the expected number of tokens from a step that verifies n proposed tokens.
func (l *Lookup) Yield(n int) float64 {
	sum, odds := 1.0, 1.0
	for i := 0; i < n && l.length > 0; i++ {
		c := class(l.length + i)
		odds *= l.rates[c].Estimate(priors[c])
		sum += odds
	}
	return sum
}
