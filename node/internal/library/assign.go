package library

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"tandem/cluster/member"
	"tandem/cluster/quorum"
	"tandem/internal/chanlock"
	"tandem/node/internal/contract"
	"tandem/node/internal/rpc"
	"tandem/node/models"
)

// SpreadTo tells how it went on a node that was to get a model, or to delete it.
type SpreadTo struct {
	ID      member.ID `json:"id"`
	Node    string    `json:"node"`
	Seconds float64   `json:"seconds"`
	Error   string    `json:"error,omitempty"`
	// Pending marks an absent node, which does its part when it returns.
	Pending bool `json:"pending,omitempty"`
	// Warning explains a pending node. In an entry without a node, it says what is not agreed on.
	Warning        string `json:"warning,omitempty"`
	contract.Freed        // by a deletion
}

// Spread implements api.Cluster. Nodes copy from this one and from each other. The nodes
// agree on it first, so that those that are away, or fail now, get the model later.
func (l *Library) Spread(ctx context.Context, ref string, to []string, all bool, done func(any)) (any, error) {
	if err := l.mesh.Require(); err != nil {
		return nil, err
	}
	m, err := l.store.Pulled(ref)
	if err != nil {
		return nil, rpc.Refusal(ref, err)
	}
	if m.Digest == "" {
		if m.Digest, err = l.Names.digest(ctx, m); err != nil {
			return nil, rpc.Refusal(ref, err)
		}
	}
	others := l.fleet.Responding()
	if len(to) > 0 {
		others = nil
		for _, id := range to {
			others = append(others, member.ID(id))
		}
	}
	notAgreed := l.assign(ctx, m, others, all || len(to) == 0)
	out := l.onEach(others, done, func(id member.ID) (contract.Freed, error) {
		return l.order(ctx, id, serviceFetch, fetchCall{Name: m.Name, Digest: m.Digest, Size: m.Size, Origin: m.Origin, Modified: m.Modified})
	})
	if notAgreed != nil {
		out = append(out, SpreadTo{Warning: "nodes that are offline or join later do not get model " + m.Name + ": " + notAgreed.Error()})
		done(out[len(out)-1])
		return out, nil
	}
	for _, node := range l.fleet.Catalog.Absent() {
		if len(to) == 0 {
			out = append(out, SpreadTo{ID: node.ID, Node: node.Name, Pending: true, Warning: node.Name + " is away, and copies the model when it returns"})
			done(out[len(out)-1])
		}
	}
	return out, nil
}

// assign has the nodes agree on who gets a model: all, or this node and those.
func (l *Library) assign(ctx context.Context, m models.Model, to []member.ID, all bool) error {
	a := quorum.Assignment{Model: m.Name, Digest: m.Digest, Size: m.Size, Origin: m.Origin, All: all}
	if !all {
		a.Nodes = append(a.Nodes, member.ID(l.env.ID))
		for _, id := range to {
			if _, err := member.ParseID(string(id)); err == nil {
				a.Nodes = append(a.Nodes, id)
			}
		}
	}
	ctx, cancel := l.mesh.CommitContext(ctx)
	defer cancel()
	return l.mesh.Quorum.Change(ctx, quorum.Change{Assign: &a})
}

// onEach does something on several nodes at once, and tells how it went on each.
func (l *Library) onEach(nodes []member.ID, done func(any), do func(member.ID) (contract.Freed, error)) []SpreadTo {
	out := make([]SpreadTo, len(nodes))
	var group sync.WaitGroup
	telling := chanlock.New() // held while done is called
	for i, id := range nodes {
		group.Go(func() {
			begin := time.Now()
			out[i].ID, out[i].Node = id, l.fleet.Name(id)
			freed, err := do(id)
			out[i].Freed = freed
			if err != nil {
				out[i].Error = err.Error()
			}
			out[i].Seconds = time.Since(begin).Seconds()
			telling.Lock()
			defer telling.Unlock()
			done(out[i])
		})
	}
	group.Wait()
	return out
}

// notHere tells whether an error says that there is no such model.
func notHere(err error) bool {
	var known *contract.Error
	return errors.As(err, &known) && known.Status == http.StatusNotFound
}
