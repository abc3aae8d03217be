package engine

import (
	"slices"
	"time"
)

const (
	// probeTime is the aim for a step of a probe, and so for what it adds to a request that interrupts it.
	probeTime = 10 * time.Millisecond
	// probeMin tokens take about as long as one step of decoding.
	probeMin = 4
	// probeUnmeasured is the step of a probe while the speed is unknown.
	probeUnmeasured = 16
)

// probeStep shortens a step of n tokens if s is a probe. No step is shorter than one of decoding,
// so a lower aim would only make the probe outlast the pauses between requests.
func (e *Engine) probeStep(s *Sequence, n int) int {
	switch {
	case !s.probe:
		return n
	case e.pace.perToken <= 0:
		return min(n, probeUnmeasured)
	}
	if e.info.HostBatch > 0 {
		n = min(n, e.info.HostBatch)
	}
	return min(n, max(probeMin, int(max(probeTime, e.rates.step)/e.pace.perToken)))
}

// noteDisplaced tells a running probe of a resident entry that is about to be cleared.
func (e *Engine) noteDisplaced(en *entry) {
	for _, s := range e.running {
		if s.probe {
			s.displaced = append(s.displaced, Request{Salt: en.salt, Tokens: slices.Clone(en.tokens)})
		}
	}
}

// Displaced waits for the end of a probe, and returns the Salt and Tokens of the idle
// conversations that lost their slots to it.
func (s *Sequence) Displaced() []Request {
	<-s.done
	return s.displaced
}
