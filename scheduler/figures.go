package scheduler

import (
	"cmp"
	"slices"
	"time"

	"tandem/internal/capacity"
)

// This file turns measurements into times. A figure that is missing or too old is replaced by the
// median of the other candidates, and if no candidate has it, by one of these defaults.
const (
	rateDefault     = 500.0 // prompt tokens/s
	paceMsDefault   = 50.0
	slotMsDefault   = 10_000.0
	ramRateDefault  = 4e9 // bytes/s
	diskRateDefault = 0.4e9
	rttMsDefault    = 1.0
)

// known are a candidate's figures, with those replacements.
type known struct {
	running, queued, waiting float64
	rate, slotMs, ram, disk  float64 // slotMs 0: not known, see costs.slotMs
	rttMs                    float64
	decode                   []Pace
	guessed                  bool // the load or a speed was replaced
}

// streams is how many responses would be decoded beside a new one.
func (k *known) streams(m *Model) float64 {
	return min(k.running+float64(m.Sent), float64(max(m.Slots, 1)-1))
}

// prefillMs is the time to compute tokens from one place to another.
func (m *Model) prefillMs(rate float64, from, to int) float64 {
	return capacity.PrefillTokens(from, to, m.PrefillContext) / rate * 1000
}

// waitingMs is the time to compute prompts that have so many tokens together. They are taken
// for one long prompt, or as many as fit the context: long ones are what makes a queue.
func (m *Model) waitingMs(rate float64, tokens int) (ms float64) {
	if m.Context > 0 && tokens > m.Context {
		ms = float64(tokens/m.Context) * m.prefillMs(rate, 0, m.Context)
		tokens %= m.Context
	}
	return ms + m.prefillMs(rate, 0, tokens)
}

// paceAt is the time between tokens with some streams.
func paceAt(points []Pace, streams float64) float64 {
	return capacity.StepTime(points, streams, func(p Pace) (int, float64) { return p.Streams, p.Ms })
}

func (c *costs) known(n candidate) (k known) {
	c.know(&n, &k)
	return k
}

// know fills in what is known of a node, and what is not.
func (c *costs) know(n *candidate, k *known) {
	t, m := &c.s.Tuning, n.model
	k.running, k.queued, k.waiting, k.decode = float64(m.Running), float64(m.Queued), float64(m.Waiting), m.Decode
	if m.LoadAge > t.LoadStale {
		middle := c.middle()
		k.running, k.queued, k.waiting, k.guessed = middle.running, middle.queued, middle.waiting, true
	}
	if k.rate = m.PrefillRate.Value; !m.PrefillRate.fresh(t.RateStale) {
		k.rate, k.guessed = c.middle().rate, true
	}
	if m.SlotMs.fresh(t.RateStale) {
		k.slotMs = m.SlotMs.Value
	}
	if k.ram = m.RAMRate.Value; !m.RAMRate.fresh(t.RateStale) {
		k.ram = c.middle().ram
	}
	if k.disk = m.DiskRate.Value; !m.DiskRate.fresh(t.RateStale) {
		k.disk = c.middle().disk
	}
	if n.at != c.links.entry {
		k.rttMs = c.links.fromEntry(n.at)
	}
	if len(k.decode) == 0 || m.DecodeAge > t.RateStale {
		k.decode, k.guessed = c.middle().decode, true
	}
}

func (f Figure) fresh(stale time.Duration) bool { return f.Value > 0 && f.Age <= stale }

// slotMs is asked for only where all slots are taken.
func (c *costs) slotMs(k *known) float64 {
	if k.slotMs > 0 {
		return k.slotMs
	}
	return c.middle().slotMs
}

// middle gives the medians, which few decisions need.
func (c *costs) middle() *known {
	if !c.medianIs {
		c.median, c.medianIs = c.medians(), true
	}
	return &c.median
}

// medians are the figures for those of which none is known.
func (c *costs) medians() known {
	t := &c.s.Tuning
	if c.nodes == nil {
		f, _ := candidates(c.s, c.r) // that nobody can take one more does not matter here
		c.nodes = f.nodes
	}
	n := len(c.nodes)
	room := make([]float64, 7*n)
	list := func(i int) []float64 { return room[i*n : i*n : (i+1)*n] }
	running, queued, waiting, rate, slot, ram, disk := list(0), list(1), list(2), list(3), list(4), list(5), list(6)
	curves := make([][]Pace, 0, n)
	rates := func(list *[]float64, f Figure) {
		if f.fresh(t.RateStale) {
			*list = append(*list, f.Value)
		}
	}
	for _, n := range c.nodes {
		m := n.model
		if m.LoadAge <= t.LoadStale {
			running = append(running, float64(m.Running))
			queued = append(queued, float64(m.Queued))
			waiting = append(waiting, float64(m.Waiting))
		}
		rates(&rate, m.PrefillRate)
		rates(&slot, m.SlotMs)
		rates(&ram, m.RAMRate)
		rates(&disk, m.DiskRate)
		if len(m.Decode) > 0 && m.DecodeAge <= t.RateStale {
			curves = append(curves, m.Decode)
		}
	}
	k := known{
		running: middle(running, 0, false), queued: middle(queued, 0, false), waiting: middle(waiting, 0, false),
		rate: middle(rate, rateDefault, true), slotMs: middle(slot, slotMsDefault, false),
		ram: middle(ram, ramRateDefault, true), disk: middle(disk, diskRateDefault, true),
		decode: []Pace{{1, paceMsDefault}},
	}
	if len(curves) > 0 {
		slices.SortFunc(curves, func(a, b []Pace) int { return cmp.Compare(paceAt(a, 1), paceAt(b, 1)) })
		k.decode = curves[len(curves)/2]
	}
	return k
}

// middle is the median, of two the worse: the lower one of rates, the higher one of
// times.
func middle(list []float64, otherwise float64, lower bool) float64 {
	if len(list) == 0 {
		return otherwise
	}
	slices.Sort(list)
	if lower {
		return list[(len(list)-1)/2]
	}
	return list[len(list)/2]
}
