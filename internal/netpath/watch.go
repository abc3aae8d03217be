package netpath

import (
	"context"
	"time"

	"tandem/cluster/member"
	"tandem/internal/activity"
)

// watch keeps track of whether a candidate is up, until ctx ends.
func (ps *Paths) watch(ctx context.Context, id member.ID, p *peer, c *path) {
	everChosen := false
	for pause := retryMin; ctx.Err() == nil; pause = min(2*pause, retryMax) {
		ps.awaitFlapping(ctx, p, c)
		chosen, err := ps.follow(ctx, id, p, c)
		ps.setProblem(p, c, err)
		if chosen {
			everChosen = true
			pause = retryMin
			ps.recordDrop(p, c)
		}
		// A cable that was in use is likely to come back, but that is urgent only while there is work.
		var work <-chan struct{}
		if s := ps.cfg.Activity.State(); everChosen && s.Resting {
			work = s.Changed
		} else if everChosen {
			pause = min(pause, retryBusy)
		}
		select {
		case <-time.After(pause):
		case <-work:
		case <-c.retry:
		case <-ctx.Done():
		}
	}
}

// follow verifies a candidate, and returns when it fails. Only the chosen one is pinged.
func (ps *Paths) follow(ctx context.Context, id member.ID, p *peer, c *path) (wasChosen bool, err error) {
	probe, err := ps.request(ctx, id, c.addr, requestProbe, connID{})
	if err != nil {
		return false, err
	}
	probe.NetConn().Close()
	ps.setProblem(p, c, nil)
	for err == nil {
		ps.mu.Lock()
		chosen, problem, changed := p.chosen == c, c.problem, ps.changed
		ps.mu.Unlock()
		switch {
		case problem != nil:
			err = problem
		case chosen:
			wasChosen = true
			err = ps.pingWhileChosen(ctx, id, c)
		default:
			select {
			case <-changed:
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
	}
	return wasChosen, err
}

func (ps *Paths) pingWhileChosen(ctx context.Context, id member.ID, c *path) error {
	connecting, cancel := context.WithTimeout(ctx, pingInterval+pingTimeout)
	defer cancel()
	probe, err := ps.request(connecting, id, c.addr, requestProbe, connID{})
	if err != nil {
		return err
	}
	defer closeWith(ctx, probe.NetConn())()
	for ps.State(id).Chosen == c.addr {
		if _, _, err := sample(probe, 1, time.Now().Add(pingTimeout)); err != nil {
			return err
		}
		s, pause := ps.cfg.Activity.State(), pingInterval
		if s.Resting {
			pause = activity.UntilNext(restPingInterval) // in one wake-up with the link's pings
		}
		select {
		case <-time.After(pause):
		case <-s.Changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// setProblem marks a candidate as down, or with nil as up.
func (ps *Paths) setProblem(p *peer, c *path, problem error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	c.problem = problem
	if problem == nil && !c.up {
		c.upSince = time.Now()
	}
	if up := problem == nil; up != c.up {
		c.up = up
		ps.chooseLocked(p)
	}
}
