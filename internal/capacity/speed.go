package capacity

// This file has the speed model that routing, the planners, the cache and the replay of gains share.

// Typical requests, in tokens.
const (
	// TurnPrefill and TurnDecode are one turn of a coding agent, by which placements are compared.
	TurnPrefill, TurnDecode = 2000, 300
	// SessionTurns is how many more turns a layout is expected to serve. What is paid once, such as a
	// reload, is spread over them.
	SessionTurns = 32
	// ResponseTokens is what the router expects of a response, unless its limit is lower.
	ResponseTokens = 256
)

// FastLinkGoodput is a cautious rate of KV over 10 GbE, in bytes/s: two slow cores reach it.
const FastLinkGoodput = 700e6

// IsSlowLink reports whether 10 GbE would at least double a measured goodput.
func IsSlowLink(goodput float64) bool { return goodput > 0 && goodput <= FastLinkGoodput/2 }

// LinkGoodput is that of a link that was not measured, in bytes/s: 1 GbE.
const LinkGoodput = 117e6

// Slowdown is how many times as long a token takes at a position as the first one. Attention makes that
// grow linearly, to 2 at the position doubling. If doubling is 0, it is not known, and the result is 1.
func Slowdown(position, doubling float64) float64 {
	if doubling <= 0 {
		return 1
	}
	return 1 + position/doubling
}

// PrefillTokens is the work of prefilling the positions from one to another, in tokens at position 0.
func PrefillTokens(from, to int, doubling float64) float64 {
	return float64(max(0, to-from)) * Slowdown(float64(from+to)/2, doubling)
}

// StepTime is the time between tokens with some streams, on the line through the two nearest
// measurements. points ascend by streams, and read returns the values of one. Without any, it is 0.
func StepTime[P any](points []P, streams float64, read func(P) (streams int, time float64)) float64 {
	if len(points) == 0 {
		return 0
	}
	fromStreams, from := read(points[0])
	toStreams, to := fromStreams, from
	for _, p := range points[1:] {
		fromStreams, from = toStreams, to
		if toStreams, to = read(p); float64(toStreams) >= streams {
			break
		}
	}
	slope := (to - from) / float64(max(1, toStreams-fromStreams))
	return max(from+(streams-float64(fromStreams))*slope, min(from, to)/2) // noise can make the line fall
}
