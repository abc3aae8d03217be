package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/internal/platform"
	"tandem/internal/presence"
	"tandem/internal/program"
	"tandem/node/api"
	"tandem/node/internal/config"
	"tandem/node/internal/invite"
	"tandem/node/internal/rpc"
	"tandem/node/internal/secrets"
	"tandem/xfer"
)

const (
	referService  = "refer"
	referBytesMax = 2 << 10
	// appearTime is how long the owner waits for an admitted machine to restart and join.
	appearTime = 20 * time.Second
	appearPoll = 100 * time.Millisecond
)

// Admission is the response of /admin/cluster/admit.
type Admission = invite.Admission

// AdmittedError ends Run when the code of Config.ShowJoinCode was entered. The cluster's secret is
// stored, and a new Node with the same Config joins.
type AdmittedError struct {
	By         string // the member's name
	UpgradeKey string // with which that member could be allowed to upgrade this machine; may be ""
}

func (e *AdmittedError) Error() string {
	return e.By + " has admitted this node, which must start again"
}

// AwaitsCode reports whether the node serves alone until its code is entered on a member.
func (n *Node) AwaitsCode() bool { return n.mesh.AwaitsCode() }

// newNewcomer returns nil unless a code may replace the node's secret. That is never so for a secret
// from the settings, or one that the node has shared with a peer.
func (n *Node) newNewcomer() *invite.Newcomer {
	c := n.env.Config
	hasCluster := c.Secret != "" || c.SecretFile != "" || secrets.ClusterKey(c.DataDir) != "" || len(n.fleet.Catalog.Absent()) > 0
	onTrial := c.Program != nil && c.Program.Start() == program.ForTrial
	if c.ShowJoinCode == nil || len(c.Join) == 0 || hasCluster || onTrial {
		return nil
	}
	return invite.NewNewcomer(invite.NewcomerConfig{
		Self:    invite.Request{Name: c.Name, NodeID: n.env.ID, Platform: platform.Name},
		Network: c.Network, Alone: n.AwaitsCode, Show: c.ShowJoinCode, Log: n.env.Log, Now: config.Clock(c),
		Store: func(secret string) error { return secrets.Adopt(c.DataDir, secret) },
	})
}

// awaitAdmission returns a channel that gets an *AdmittedError if the node's code is entered.
func (n *Node) awaitAdmission() <-chan error {
	admitted := make(chan error, 1)
	if n.newcomer != nil {
		n.env.Go(func() {
			if g, ok := n.newcomer.Wait(n.env.Stopping); ok {
				n.env.Log.Info("the code was entered; restarting with the cluster's secret", "on", g.Node)
				admitted <- &AdmittedError{By: g.Node, UpgradeKey: g.UpgradeKey}
			}
		})
	}
	return admitted
}

// admit gives the secret to the machine that shows a code, and waits until it has joined.
func (n *Node) admit(ctx context.Context, code string) (any, error) {
	if n.newcomer != nil {
		if err := n.newcomer.RefuseOwn(code); err != nil {
			return nil, err
		}
	}
	admission, err := n.invites.Admit(ctx, code, n.referToPeers)
	if err != nil {
		return nil, err
	}
	admission.Joined = n.appears(ctx, member.ID(admission.NodeID))
	return admission, nil
}

func (n *Node) appears(ctx context.Context, id member.ID) bool {
	ctx, cancel := context.WithTimeout(ctx, appearTime)
	defer cancel()
	for {
		if m, known := n.mesh.Gossip.Member(id); known && presence.Of(m.State).Responds {
			return true
		}
		select {
		case <-time.After(appearPoll):
		case <-ctx.Done():
			return false
		}
	}
}

type referAnswer struct {
	Refused *api.Error `json:"refused,omitempty"`
}

// referToPeers implements invite.ReferToPeers.
func (n *Node) referToPeers(ctx context.Context, r invite.Referral) (missed []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, invite.ReferTime)
	defer cancel()
	peers := slices.DeleteFunc(n.mesh.Gossip.Members(), func(m member.Member) bool {
		return m.ID == member.ID(n.env.ID) || !presence.Of(m.State).Responds
	})
	answers, errs := make([]referAnswer, len(peers)), make([]error, len(peers))
	var all sync.WaitGroup
	for i, m := range peers {
		all.Go(func() { errs[i] = rpc.Call(ctx, n.mesh.Link, m.ID, referService, r, &answers[i], referBytesMax) })
	}
	all.Wait()
	for _, m := range n.mesh.Gossip.Members() {
		if !presence.Of(m.State).Responds {
			missed = append(missed, fmt.Sprintf("%s is away; if --join names it, start it, or restart the new machine with the address of %s", m.Name, n.env.Config.Name))
		}
	}
	for i, m := range peers {
		remote, _ := errors.AsType[*xfer.RemoteError](errs[i])
		switch refused := answers[i].Refused; {
		case refused != nil && refused.Param == "code":
			return nil, refused
		case remote != nil && remote.Code == xfer.CodeNoService:
			missed = append(missed, fmt.Sprintf("%s runs tandem %s, an older release that takes no codes", m.Name, m.Version))
		case errs[i] != nil || refused != nil:
			missed = append(missed, fmt.Sprintf("%s could not be asked; if --join names it, enter the code there", m.Name))
		}
	}
	return missed, nil
}

func (n *Node) serveReferral(_ context.Context, s *xfer.Stream) error {
	if err := s.SetDeadline(time.Now().Add(invite.ReferTime)); err != nil {
		return err
	}
	var r invite.Referral
	if err := rpc.ReadJSON(s, referBytesMax, &r); err != nil {
		return err
	}
	return rpc.WriteJSON(s, referAnswer{rpc.AsAPIError("", n.invites.Refer(r))})
}
