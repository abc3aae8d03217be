package scheduler

import "math"

// Engines of one machine share it: while two compute, each takes about twice as long, for
// as long as the shorter one has something to do. So work of other models counts, too.

// busyMs is how long a model has something to do, if it is alone: prompts that wait, or
// requests that keep their slots, whichever takes longer.
func (c *costs) busyMs(m *Model) float64 {
	t := &c.s.Tuning
	requests := m.Running + m.Queued + m.Sent
	if requests == 0 && m.Waiting == 0 || m.LoadAge > t.LoadStale {
		return 0
	}
	rate, slot := rateDefault, slotMsDefault
	if m.PrefillRate.fresh(t.RateStale) {
		rate = m.PrefillRate.Value
	}
	if m.SlotMs.fresh(t.RateStale) {
		slot = m.SlotMs.Value
	}
	ms := m.waitingMs(rate, m.Waiting+m.SentTokens)
	if requests > 0 { // those that run have half of theirs to go, on average
		ms = max(ms, slot*(max(1, float64(requests)/float64(max(m.Slots, 1)))-0.5))
	}
	return ms
}

// otherModelsMs is how much longer work takes on a node because other models compute there.
func (c *costs) otherModelsMs(n candidate, ms float64) (longer float64) {
	for i := range n.node.Models {
		if m := &n.node.Models[i]; m != n.model {
			longer += min(ms, c.busyMs(m))
		}
	}
	return longer
}

// placeMs is the time until a model in use has ended where another one has no place beside
// it.
func (c *costs) placeMs(n candidate) float64 {
	ms := math.Inf(1)
	for i := range n.node.Models {
		if m := &n.node.Models[i]; m != n.model {
			if busy := c.busyMs(m); busy > 0 {
				ms = min(ms, busy)
			}
		}
	}
	if math.IsInf(ms, 1) { // what is in use may be none that generates
		return slotMsDefault
	}
	return ms
}

// besides counts what other models take from a request, and it from theirs. It returns what
// of that comes before the first token.
func (c *costs) besides(s *Score, n candidate, k *known) (first float64) {
	if len(n.node.Models) < 2 {
		return 0
	}
	t := &c.s.Tuning
	pace := paceAt(k.decode, k.streams(n.model)+1)
	prompt, answer := s.QueueMs-max(0, n.model.LoadMs)+s.PrefillMs, pace*float64(c.r.Expected)
	first = c.otherModelsMs(n, prompt)
	during := c.otherModelsMs(n, prompt+answer) - first
	if s.OthersMs = first; answer > 0 {
		s.OthersMs += float64(c.r.Expected) * (c.weigh(pace*(1+during/answer)) - c.weigh(pace))
	}
	for i := range n.node.Models {
		if m := &n.node.Models[i]; m != n.model {
			s.OthersMs += float64(m.Running+m.Queued+m.Sent) * min(prompt+answer, c.busyMs(m)) * t.DecodeWeight
		}
	}
	return first
}
