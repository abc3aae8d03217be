package library

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/models"
	"tandem/xfer"
)

// withdrawalDelay lets a new leader hear of a model that was pulled again since its deletion.
const withdrawalDelay = 5 * time.Second

// dropCall asks another node to delete a model.
type dropCall struct {
	Name  string            `json:"name"`
	Order *catalog.Deletion `json:"order,omitempty"` // nil from an older node, or if the caller knows of no copy
}

// Withdraw implements api.Cluster, and ends the model's assignment and pin. Nodes that are away delete
// it when they return. It needs no quorum.
func (l *Library) Withdraw(ctx context.Context, name string) (any, error) {
	if err := l.mesh.Require(); err != nil {
		return nil, err
	}
	if err := l.wakeOlderHolders(ctx, name); err != nil {
		return nil, err
	}
	l.publishNow(ctx)
	state := l.mesh.Quorum.State()
	changes := unassignments(state, func(model, _ string) bool { return catalog.SameName(model, name) })
	known := len(l.fleet.Catalog.Holders(name)) > 0 || len(changes) > 0
	committed := l.mesh.Quorum.Status().HasQuorum && l.commit(ctx, changes) == nil
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	call := dropCall{Name: name}
	var absent []catalog.Absent
	if known {
		call.Order = new(catalog.Deletion)
		*call.Order, absent = l.fleet.Catalog.DeleteEverywhere(name, assignedDigest(state, name), !committed)
	}
	self := member.ID(l.env.ID)
	var lacking atomic.Int64
	var here error // it says which model has the short name
	out := l.onEach(append(l.fleet.Responding(), self), func(any) {}, func(id member.ID) (freed contract.Freed, err error) {
		if id == self {
			freed, err = l.dropHere(ctx, call, l.env.Config.Name)
			here = err
		} else {
			freed, err = l.order(ctx, id, serviceDrop, call)
		}
		if notHere(err) { // perhaps deleted just now, as ordered
			lacking.Add(1)
			return freed, nil
		}
		return freed, err
	})
	if int(lacking.Load()) == len(out) && !known {
		return nil, here
	}
	for i := range out {
		if out[i].ID == self && out[i].Error == "" {
			out[i].Warning = l.unsavedDeletion()
		}
	}
	for _, node := range absent {
		out = append(out, SpreadTo{ID: node.ID, Node: node.Name, Pending: true, Warning: pending(node, "deletes the model")})
	}
	return out, nil
}

// wakeOlderHolders wakes the sleepers that have a model and cannot apply its deletion later.
func (l *Library) wakeOlderHolders(ctx context.Context, name string) error {
	holders := l.fleet.Sleepers.Holding(reports.Target{Model: models.Model{Name: name}})
	for _, node := range l.fleet.Catalog.Absent() {
		if !node.Follows && slices.Contains(holders, node.ID) {
			if err := l.fleet.Sleepers.Wake(ctx, node.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

func assignedDigest(s quorum.State, name string) string {
	for model, a := range s.Assignments {
		if catalog.SameName(model, name) {
			return a.Digest
		}
	}
	return ""
}

// unassignments are the changes that end the pins and assignments that match. A pin has the digest "".
func unassignments(s quorum.State, match func(model, digest string) bool) (changes []quorum.Change) {
	for _, pin := range s.ModelPins() {
		if match(pin.Model, "") {
			changes = append(changes, s.UnpinModel(pin.Model)...)
		}
	}
	for model, a := range s.Assignments {
		if match(model, a.Digest) {
			changes = append(changes, quorum.Change{Assign: &quorum.Assignment{Model: model}})
		}
	}
	return changes
}

func (l *Library) commit(ctx context.Context, changes []quorum.Change) error {
	for _, change := range changes {
		ctx, cancel := l.mesh.CommitContext(ctx)
		err := l.mesh.Quorum.Change(ctx, change)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// withdrawals are the changes that deletions without quorum have left to the leader.
func (l *Library) withdrawals(s quorum.State) []quorum.Change {
	return unassignments(s, l.fleet.Catalog.Withdrawn)
}

// finishWithdrawals commits them.
func (l *Library) finishWithdrawals(ctx context.Context) error {
	select {
	case <-time.After(withdrawalDelay):
		return l.commit(ctx, l.withdrawals(l.mesh.Quorum.State()))
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// serveDrop deletes a model for the operator of another node.
func (l *Library) serveDrop(ctx context.Context, s *xfer.Stream) error {
	var c dropCall
	if err := rpc.ReadJSON(s, rpc.ResponseMax, &c); err != nil {
		return err
	}
	freed, err := l.dropHere(ctx, c, l.fleet.Name(s.Peer()))
	return rpc.WriteJSON(s, orderReply{rpc.Response{Accepted: err == nil, Refused: rpc.AsAPIError(c.Name, err)}, freed})
}

// dropHere is this node's part of Withdraw. The author waits for the result, so it concerns the file that
// the name means here now, even one that this node has not reported yet.
func (l *Library) dropHere(ctx context.Context, c dropCall, author string) (contract.Freed, error) {
	if c.Order != nil {
		l.fleet.Catalog.Merge(catalog.News{Records: catalog.Records{Deletions: []catalog.Deletion{*c.Order}}})
		l.Assignments.stopDeletedCopies()
	}
	digests := l.fleet.Catalog.Digests(c.Name)
	m, _ := l.store.Resolve(c.Name) // deleteHere says what is wrong
	freed, err := l.deleteHere(ctx, models.Order{Name: c.Name, Digest: m.Digest, Reason: "the owner deleted it everywhere, on node " + author})
	if err != nil && !notHere(err) {
		return freed, err
	}
	l.Copier.removeSlices(c.Name, digests...) // a stage has slices of the model, but not its name
	_ = l.markApplied(ctx)                    // the reconciler repeats it
	return freed, err
}
