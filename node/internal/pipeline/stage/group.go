package stage

import (
	"errors"
	"fmt"

	"tandem/cluster/member"
	"tandem/node/internal/pipeline/group"
	"tandem/node/internal/pipeline/wire"
	"tandem/node/internal/rpc"
	"tandem/scheduler"
	"tandem/xfer"
)

// exchanges reports whether two ranks of a plan send each other sums.
func exchanges(plan wire.Plan, a, b int) bool {
	return a != b && (plan.Mode == scheduler.ModeTensor || max(a, b) == len(plan.Stages)-1)
}

// connectRanks opens the links for partial sums. Each rank dials those after it.
func (s *session) connectRanks() ([]group.Peer, error) {
	plan, own := s.open.Plan, s.open.Rank
	peers := make([]group.Peer, len(plan.Stages))
	for i := len(peers) - 1; i >= 0; i-- {
		if peers[i].Name = plan.Stages[i].Name; !exchanges(plan, own, i) {
			continue
		}
		var stream *xfer.Stream
		var err error
		if i > own {
			stream, err = s.dialRank(plan.Stages[i].Node)
		} else {
			stream, err = take(s.ctx, s.sums[plan.Stages[i].Node])
		}
		if err != nil {
			return nil, fmt.Errorf("connecting to the rank on %s: %w", peers[i].Name, err)
		}
		peers[i].Link = stream
	}
	return peers, nil
}

func (s *session) dialRank(id member.ID) (*xfer.Stream, error) {
	stream, err := s.openSums(id)
	if err != nil {
		return nil, err
	}
	return stream, rpc.WriteJSON(stream, wire.Attach{Session: s.open.Session, Sums: true})
}

// openSums prefers TCP even to a peer with one address, since it takes a fraction of QUIC's CPU
// time for a prefill's sums.
func (s *session) openSums(id member.ID) (*xfer.Stream, error) {
	link := s.server.mesh.Link
	if !s.server.mesh.Paths.State(id).Movable {
		if stream, err := link.OpenBulk(s.ctx, id, wire.ServiceFrames, xfer.TCP, xfer.BulkLanes(xfer.TCP)-1); err == nil {
			return stream, nil
		}
	}
	return link.OpenFastest(s.ctx, id, wire.ServiceFrames)
}

// help is the session of an expert helper, which has no KV and sees no frames.
func (s *session) help() {
	s.spawn(func() error {
		peers, err := s.connectRanks()
		if err != nil {
			return err
		}
		return group.Help(peers[len(peers)-1].Link, s.layers.Sums, s.layers.Experts, wire.ActivationsMax/4)
	})
	s.reply(wire.Reply{})
	s.spawn(func() error {
		for {
			var c wire.Call
			switch err := rpc.ReadJSON(s.control, wire.CallMax, &c); {
			case err != nil:
				return err
			case c.Unload:
				s.layers.unfit.Store(true)
			case c.Request == nil:
				return errors.New("the head sent an unknown call")
			case !c.Request.Background:
				s.layers.Requested()
			}
			s.reply(wire.Reply{})
		}
	})
}
