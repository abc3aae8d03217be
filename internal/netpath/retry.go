package netpath

import (
	"context"
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
)

// flapping records the path that last failed in use. It belongs to the peer, because a cable that
// loses its carrier comes back as a new candidate.
type flapping struct {
	addr  netip.AddrPort
	drops int       // failures in a row, each within stableTime of the path's return
	until time.Time // before which it is not tried
}

// dropsOf is 0 once a path has stayed up for stableTime.
func (f flapping) dropsOf(c *path) int {
	if f.addr != c.addr || c.up && time.Since(c.upSince) >= stableTime {
		return 0
	}
	return f.drops
}

// recordDrop doubles the time for which a path that has just failed in use is left out.
func (ps *Paths) recordDrop(p *peer, c *path) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	drops := 1
	if p.flapping.addr == c.addr && time.Since(c.upSince) < stableTime {
		drops += p.flapping.drops
	}
	const doublingsMax = 20 // far beyond retryMax, and far from an overflow
	pause := min(retryMin<<min(drops-1, doublingsMax), retryMax)
	p.flapping = flapping{addr: c.addr, drops: drops, until: time.Now().Add(pause)}
}

var errFlapping = errors.New("it keeps failing in use")

// awaitFlapping returns when a candidate may be tried.
func (ps *Paths) awaitFlapping(ctx context.Context, p *peer, c *path) {
	for ctx.Err() == nil {
		ps.mu.Lock()
		left := time.Until(p.flapping.until)
		held := p.flapping.addr == c.addr && left > 0
		if held && c.problem == nil {
			c.problem = errFlapping
		}
		ps.mu.Unlock()
		if !held {
			return
		}
		select {
		case <-time.After(left):
		case <-c.retry:
		case <-ctx.Done():
		}
	}
}

// Retry tries all candidates now, and waits until those that have come up are measured.
func (ps *Paths) Retry(ctx context.Context) {
	var tries sync.WaitGroup
	ps.mu.Lock()
	ids := slices.Collect(maps.Keys(ps.peers))
	for id, p := range ps.peers {
		for _, c := range p.candidates {
			tries.Go(func() { ps.retry(ctx, id, p, c) })
		}
	}
	ps.mu.Unlock()
	tries.Wait()

	ctx, cancel := context.WithTimeout(ctx, compareTimeout)
	defer cancel()
	for _, id := range ids {
		for s := ps.State(id); s.Unmeasured && ctx.Err() == nil; s = ps.State(id) {
			select {
			case <-s.Changed:
			case <-ctx.Done():
			}
		}
	}
}

func (ps *Paths) retry(ctx context.Context, id member.ID, p *peer, c *path) {
	probe, err := ps.request(ctx, id, c.addr, requestProbe, connID{})
	if err != nil {
		if ctx.Err() == nil {
			ps.setProblem(p, c, err)
		}
		return
	}
	probe.NetConn().Close()
	ps.setProblem(p, c, nil)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p.flapping.addr == c.addr {
		p.flapping.until = time.Time{}
	}
	c.retry.raise() // it must be watched again
}

// retryTowards has a candidate tried that never worked, when a probe comes from its address. So
// `tandem doctor` on the machine whose firewall was opened also helps the other one.
func (ps *Paths) retryTowards(id member.ID, remote net.Addr) {
	from, _ := netip.ParseAddrPort(remote.String()) // a zero address matches no candidate
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.peers[id]
	if p == nil {
		return
	}
	for _, c := range p.candidates {
		if c.upSince.IsZero() && c.addr.Addr() == from.Addr().Unmap() {
			c.retry.raise()
		}
	}
}
