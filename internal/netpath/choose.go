package netpath

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"time"

	"tandem/cluster/member"
)

// A candidate's rate is multiplied by these before it is compared.
const (
	// Another network wins a tie: it may be a cable that nothing else uses, or the LAN beside a VPN.
	separateWeight = 1.1
	// A second address in the primary path's subnet, such as that of a Wi-Fi card, must be clearly faster.
	sharedWeight = 0.8
	// chosenWeight keeps noise from moving the traffic back and forth.
	chosenWeight = 1.1
)

// rate falls only after two low measurements, since other work on either machine can spoil one.
func (c *path) rate() float64 { return max(c.rates[0], c.rates[1]) }

func (c *path) lastRate() float64 { return c.rates[0] }

func (p *peer) used() *path { return cmp.Or(p.chosen, &p.primary) }

// fastest returns the best candidate that is up, or nil if the primary path is better.
func (p *peer) fastest(rate func(*path) float64) *path {
	var best *path
	bestScore := rate(&p.primary)
	for _, c := range p.candidates {
		score := rate(c) * c.weight
		if c == p.chosen {
			score *= chosenWeight
		}
		if c.up && score > bestScore {
			best, bestScore = c, score
		}
	}
	return best
}

func (ps *Paths) chooseLocked(p *peer) {
	p.chosen = p.fastest((*path).rate)
	close(ps.changed)
	ps.changed = make(chan struct{})
}

// Compare measures the paths to a peer that are up, with samples of the given size, and chooses
// among them. It sends nothing if there is only the primary path.
func (ps *Paths) Compare(ctx context.Context, id member.ID, sampleBytes int64) {
	p, paths := ps.comparable(id)
	if len(paths) == 0 {
		return
	}
	results := make([]measurement, len(paths))
	for i, c := range paths {
		results[i] = ps.measure(ctx, id, c.addr, min(sampleBytes, sampleBytesMax))
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for i, c := range paths {
		m := results[i]
		if m.err != nil { // such as with unequal MTUs, where only small packets pass
			c.up, c.problem = false, m.err
			continue
		}
		c.rates = [2]float64{m.rate, c.rates[0]}
		c.rtt = m.rtt
	}
	ps.chooseLocked(p)
}

func (ps *Paths) comparable(id member.ID) (*peer, []*path) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.peers[id]
	if p == nil {
		return nil, nil
	}
	var paths []*path
	for _, c := range p.candidates {
		if c.up {
			paths = append(paths, c)
		}
	}
	if len(paths) > 0 {
		paths = append(paths, &p.primary)
	}
	return p, paths
}

type measurement struct {
	rate float64 // bytes/s
	rtt  time.Duration
	err  error
}

// measure takes the best of a few samples. A slow path counts with what has arrived in sampleTime.
func (ps *Paths) measure(ctx context.Context, id member.ID, addr netip.AddrPort, sampleBytes int64) measurement {
	probe, err := ps.request(ctx, id, addr, requestProbe, connID{})
	if err != nil {
		return measurement{err: err}
	}
	defer closeWith(ctx, probe.NetConn())()

	m := measurement{rtt: requestTimeout}
	for range samples {
		_, took, err := sample(probe, 1, time.Now().Add(pingTimeout))
		if err != nil {
			return measurement{err: err}
		}
		m.rtt = min(m.rtt, took)
	}
	deadline := time.Now().Add(sampleTime + m.rtt)
	for range samples {
		received, took, err := sample(probe, sampleBytes, deadline)
		m.rate = max(m.rate, float64(received)/took.Seconds())
		if errors.Is(err, os.ErrDeadlineExceeded) && m.rate > 0 {
			break
		}
		if err != nil {
			return measurement{err: fmt.Errorf("a test transfer failed: %w", err)}
		}
	}
	return m
}
