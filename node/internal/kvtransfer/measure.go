package kvtransfer

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/internal/presence"
	"tandem/node/internal/mesh"
	"tandem/xfer"
)

// probeKind is what a round of measurements does with the transports from a peer.
type probeKind int

const (
	probeNone   probeKind = iota
	probeFirst            // all: the figures are missing, or are of another path
	probeSecond           // all again, because the nodes were busy or a transfer disagrees
	probeDoubts           // only those whose figures are in doubt
)

// probePlan is when the path from one peer is probed.
type probePlan struct {
	path string    // that was probed
	last probeKind // of the last round that probed
	at   time.Time
	// failed delays the second round, because the link repeats an error for some seconds.
	failed bool
	// disturbed says that the cluster had work during the last full round, such as copying a model.
	disturbed bool
}

func (p probePlan) due(path string, resting, contradicted bool) probeKind {
	switch age := time.Since(p.at); {
	case p.last == probeNone || path != p.path:
		return probeFirst
	case p.last == probeFirst && (resting && !p.failed || age >= rttEvery):
		return probeSecond
	case contradicted && age >= recheckEvery, p.disturbed && resting && age >= probeEvery:
		return probeSecond
	case age >= probeEvery:
		return probeDoubts
	}
	return probeNone
}

// Measure keeps the figures of the path from a node until ctx ends. A node is measured when it
// appears, so that no request pays for a new connection.
func (tr *Transfers) Measure(ctx context.Context, id member.ID) {
	if id == member.ID(tr.env.ID) {
		return
	}
	var plan probePlan
	var networks pathPlan
	paths := tr.mesh.Paths.State(id)
	var since time.Time // the member's, at the last round trip
	for pause := time.Second; ; {
		var rest <-chan struct{}
		if s := tr.env.Activity.State(); !s.Resting && plan.last == probeFirst {
			rest = s.Changed
		}
		select {
		case <-time.After(pause):
		case <-rest:
		case <-paths.Changed:
		case <-ctx.Done():
			return
		}
		paths = tr.mesh.Paths.State(id)
		m, _ := tr.mesh.Gossip.Member(id)
		path, resting := fmt.Sprint(m.Started.UnixNano(), m.Peer, tr.mesh.Gossip.Addr()), tr.env.Activity.State().Resting
		kind := plan.due(path, resting, tr.bulk.contradicted(id) && tr.pulls.running.Load() == 0)
		absent := !presence.Of(m.State).LendsKV
		if resting && (absent || kind == probeNone && m.Since.Equal(since) && !networks.due(paths)) {
			continue
		}
		rtt, err := mesh.RoundTrip(ctx, tr.mesh.Link, id)
		if err != nil {
			pause = min(2*pause, rttEvery)
			continue
		}
		pause, since = rttEvery, m.Since
		if tr.followPaths(ctx, id, &networks, kind) && kind != probeFirst {
			// The comparison's figure serves until the second round, so that no probe delays the transfers that have just moved.
			plan = probePlan{path: path, last: probeFirst, at: time.Now()}
			kind = probeNone
		}
		if now := tr.mesh.Paths.State(id); now.Chosen.IsValid() {
			rtt = now.RTT
		}
		tr.fleet.SetRTT(id, rtt)
		disturbed := plan.disturbed
		if kind == probeFirst || kind == probeSecond {
			disturbed = !resting
		}
		if tr.cache != nil {
			tr.memory.open(ctx, id)
			err = tr.probeAll(ctx, id, kind)
		}
		if kind != probeNone && !errors.Is(err, errNoTurn) {
			plan = probePlan{path, kind, time.Now(), err != nil, disturbed}
		}
	}
}

func (tr *Transfers) probeAll(ctx context.Context, id member.ID, kind probeKind) (failure error) {
	switch kind {
	case probeNone:
		return nil
	case probeFirst:
		defer tr.env.Activity.Hold()()
	}
	for _, t := range []xfer.Transport{xfer.TCP, xfer.QUIC} {
		var err error
		if kind != probeDoubts || tr.bulk.inDoubt(id, t) {
			err = tr.inTurn(ctx, id, func() error { return tr.probe(ctx, id, t) })
		} else if t == tr.bulk.network(id) {
			err = tr.keepOpen(ctx, id, t)
		}
		if errors.Is(err, errNoTurn) {
			return err
		}
		if err != nil {
			tr.bulk.failed(id, t, err)
			failure = err
		}
	}
	if kind != probeFirst && tr.probing.LockContext(ctx) == nil {
		defer tr.probing.Unlock()
		tr.probeMemory(ctx, id, kind)
	}
	return failure
}

// probeMemory measures shared memory and RDMA again. Their first figures are from when they were
// opened, and no transfer corrects a figure that is too low to be chosen.
func (tr *Transfers) probeMemory(ctx context.Context, id member.ID, kind probeKind) {
	for t, sample := range tr.memory.samplers(id) {
		due := kind == probeSecond || kind == probeDoubts && tr.bulk.inDoubt(id, t)
		if !due {
			continue
		}
		err := tr.bulk.probe(ctx, id, t, sample)
		if err != nil && !errors.Is(err, errNoSpare) {
			tr.memory.failed(id, t)
		}
	}
}

// keepOpen sends an empty probe, because the link closes connections that are not used.
func (tr *Transfers) keepOpen(ctx context.Context, id member.ID, t xfer.Transport) error {
	ctx, cancel := context.WithTimeout(ctx, probeTime)
	defer cancel()
	_, err := tr.probeOnce(ctx, id, t, 0)
	return err
}

// overlaps finds the transfers that had this node's link to themselves.
type overlaps struct{ running, begun atomic.Int64 }

func (o *overlaps) begin() (end func() (alone bool)) {
	number := o.begun.Add(1)
	first := o.running.Add(1) == 1
	return func() bool {
		o.running.Add(-1)
		return first && o.begun.Load() == number
	}
}
