package kvtransfer

import (
	"cmp"
	"context"
	"net/netip"
	"time"

	"tandem/cluster/member"
	"tandem/internal/netpath"
	"tandem/xfer"
)

// doubtsMax bounds the comparisons that settle a doubt, so that a noisy link cannot keep them going.
const doubtsMax = 2

// pathPlan is when the networks to one peer are compared.
type pathPlan struct {
	chosen   netip.AddrPort // that the figures belong to
	compared time.Time
	doubts   int // comparisons in a row that only a doubt has caused
}

// due reports whether followPaths has work apart from the regular rounds.
func (p *pathPlan) due(s netpath.State) bool {
	return s.Unmeasured || s.Chosen != p.chosen || p.doubted(s)
}

func (p *pathPlan) doubted(s netpath.State) bool {
	return s.Doubtful && p.doubts < doubtsMax && time.Since(p.compared) >= rttEvery
}

// followPaths compares the networks to a peer if that is due, and replaces the link's figure when
// another one was chosen. It reports whether a network was new or has changed.
func (tr *Transfers) followPaths(ctx context.Context, id member.ID, plan *pathPlan, kind probeKind) (changed bool) {
	paths := tr.mesh.Paths
	before := paths.State(id)
	regular := before.Unmeasured || kind == probeSecond && before.Rate > 0
	if regular || plan.doubted(before) {
		_ = tr.inTurn(ctx, id, func() error { // without a turn, it stays due
			paths.Compare(ctx, id, cmp.Or(tr.env.Config.ProbeSize, probeBytes))
			return nil
		})
		plan.compared = time.Now()
		plan.doubts++
	}
	if regular {
		plan.doubts = 0
	}

	now := paths.State(id)
	if now.Chosen == plan.chosen {
		return before.Unmeasured
	}
	plan.chosen = now.Chosen
	tr.bulk.opened(id, xfer.TCP, now.Rate)
	if network, _ := paths.Describe(id); now.Movable { // else the peer has gone
		tr.env.Log.Info("transfers from " + tr.fleet.Name(id) + " now use " + network)
	}
	return true
}
