package node

import (
	"context"
	"time"

	"tandem/cluster/member"
	"tandem/node/api"
	"tandem/node/engine"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
)

// StopAgreeing ends this node's part in the agreement, as if it were frozen for that
// alone: it keeps its vote, and serves on.
func (n *Node) StopAgreeing(ctx context.Context) error { return n.mesh.Quorum.Close(ctx) }

// LoadedOnce loads a model's name from another file for a moment, as the engine of a file
// that a pull has replaced is there beside the new one.
func (n *Node) LoadedOnce(ctx context.Context, name, path string) error {
	lease, err := n.runner.Pool.Acquire(ctx, engine.Spec{Name: name, Model: ModelName(path), Path: path})
	if err != nil {
		return err
	}
	now := time.Duration(0)
	lease.Release(&now)
	return nil
}

// Provide is what the node does at its start for one --model.
func (n *Node) Provide(ctx context.Context, ref string) error {
	_, err := n.library.Provider.Provide(ctx, ref)
	return err
}

// Due is a model that the node is about to get or to delete because the nodes have agreed
// on that, or "".
func (n *Node) Due() string { return n.library.Assignments.Due() }

// Copies is the number of model copies that run or wait on this node.
func (n *Node) Copies() int { return n.library.Assignments.Copies() }

// HearOf makes this node believe that another one, which nobody can reach, has a model.
func (n *Node) HearOf(name, digest string) {
	n.fleet.AddUnreachable("nowhere", reports.LoadReport{}, api.Model{Name: name, Digest: digest, Size: 1 << 10})
}

// Blamed tells whether another node, which hears that this one cannot take a request
// because of err, gives it none for longer each time.
func Blamed(err error) bool {
	part := rpc.Declined("m", err)
	if part.Refused != nil {
		return rpc.IsNodeFault(part.Refused)
	}
	return rpc.IsNodeFault(&rpc.LostError{Err: rpc.DeclinedError(part.Moved)})
}

// CutOff ends the connections to another node, as a router does that forgets them.
func (n *Node) CutOff(id string) { n.mesh.Link.Drop(member.ID(id)) }

// Resting reports whether neither this node nor a peer has work.
func (n *Node) Resting() bool { return n.env.Activity.State().Resting }
